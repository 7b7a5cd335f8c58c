# Removes weave from every node, which disconnects all running pods. Nothing is removed while the DaemonSet weave-net
# exists. See "Remove" in docs/kubernetes.md.
#
# Generated from deploy/helm/weave by `make manifests`.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  namespace: kube-system
  name: weave-uninstall
  labels: {name: weave-uninstall}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weave-uninstall
  labels: {name: weave-uninstall}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
  - apiGroups: [""] # to remove the external IPs
    resources: [services/status]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weave-uninstall
  labels: {name: weave-uninstall}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-uninstall}
subjects:
  - {kind: ServiceAccount, name: weave-uninstall, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  namespace: kube-system
  name: weave-uninstall
  labels: {name: weave-uninstall}
rules:
  - apiGroups: [apps] # to check that weave-net is deleted, and that every node is cleaned up
    resources: [daemonsets]
    resourceNames: [weave-net, weave-uninstall]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-load-balancers]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-net, weave-load-balancers]
    verbs: [delete]
  - apiGroups: [""] # to edit the stub zone in CoreDNS (the names on kubeadm and EKS; k3s and AKS; RKE2)
    resources: [configmaps]
    resourceNames: [coredns, coredns-custom, rke2-coredns-rke2-coredns]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  namespace: kube-system
  name: weave-uninstall
  labels: {name: weave-uninstall}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weave-uninstall}
subjects:
  - {kind: ServiceAccount, name: weave-uninstall, namespace: kube-system}
---
# A pod of this DaemonSet becomes Ready when its node is cleaned up.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  namespace: kube-system
  name: weave-uninstall
  labels: {name: weave-uninstall}
spec:
  selector:
    matchLabels: {name: weave-uninstall, component: node}
  template:
    metadata:
      labels: {name: weave-uninstall, component: node}
    spec:
      serviceAccountName: weave-uninstall
      hostPID: true
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      hostNetwork: true
      dnsPolicy: Default
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: type
                operator: NotIn
                values:
                - virtual-kubelet
              - key: eks.amazonaws.com/compute-type
                operator: NotIn
                values:
                - fargate
      tolerations:
        - operator: Exists
      initContainers:
        - name: uninstall
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          command: [weave-kube, uninstall-node, --purge]
          envFrom:
            - configMapRef: {name: weave-net-options, optional: true}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 10m
              memory: 50Mi
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: state, mountPath: /var/lib/weave}
            - {name: run, mountPath: /run/weave}
            - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
            - {name: cni-bin, mountPath: /opt/cni/bin}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            - {name: xtables-lock, mountPath: /run/xtables.lock}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      containers:
        - name: done
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          command: [sleep, infinity]
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 10m
              memory: 50Mi
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
            seLinuxOptions: {type: spc_t}
      volumes:
        - {name: state, hostPath: {path: /var/lib/weave, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/weave, type: DirectoryOrCreate}}
        - {name: netns, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        - {name: cni-bin, hostPath: {path: "/opt/cni/bin", type: DirectoryOrCreate}}
        - {name: cni-conf, hostPath: {path: "/etc/cni/net.d", type: DirectoryOrCreate}}
        - {name: xtables-lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
        - name: token # mounted only in the containers that call the API server
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
---
# This Job waits for the nodes, then removes weave's entries from Kubernetes objects.
apiVersion: batch/v1
kind: Job
metadata:
  namespace: kube-system
  name: weave-uninstall
  labels: {name: weave-uninstall}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {name: weave-uninstall, component: cluster}
    spec:
      serviceAccountName: weave-uninstall
      restartPolicy: Never
      automountServiceAccountToken: false
      hostNetwork: true
      dnsPolicy: Default
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: type
                operator: NotIn
                values:
                - virtual-kubelet
              - key: eks.amazonaws.com/compute-type
                operator: NotIn
                values:
                - fargate
      tolerations:
        - {effect: NoSchedule, operator: Exists}
        - {key: node.kubernetes.io/not-ready, operator: Exists}
        - {key: CriticalAddonsOnly, operator: Exists}
        # The Job must run on a live node. This entry matches no taint, and replaces the default toleration of `unreachable`.
        - {key: node.kubernetes.io/unreachable, effect: NoExecute, value: never}
      containers:
        - name: uninstall
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          command: [weave-kube, uninstall, --external-ips, --purge]
          envFrom:
            - configMapRef: {name: weave-net-options, optional: true}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 10m
              memory: 50Mi
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
        - name: token # mounted only in the containers that call the API server
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
