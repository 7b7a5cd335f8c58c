# Weave on a Kubernetes cluster: one pod on each node, with the router, the agent that syncs the router with the cluster,
# and the policy controller. Kubernetes 1.20 or newer. Options: the ConfigMap weave-net-options; see docs/kubernetes.md.
#
#   kubectl apply -f weave.yaml
#
# Generated from deploy/helm/weave by `make manifests`.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weave-net
  namespace: kube-system
  labels: {name: weave-net}
---
# Options, as `data`: IPALLOC_RANGE, WEAVE_MTU, DNS_ADDRESS and the others of docs/kubernetes.md. Applying this file again
# keeps the options that you added (kubectl -n kube-system edit configmap weave-net-options).
apiVersion: v1
kind: ConfigMap
metadata:
  name: weave-net-options
  namespace: kube-system
  labels: {name: weave-net}
data:
  {}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weave-net
  labels: {name: weave-net}
rules:
  - apiGroups: [""]
    resources: [pods, namespaces]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [""] # to set the NetworkUnavailable condition
    resources: [nodes/status]
    verbs: [patch]
  - apiGroups: [""] # for DNS, LoadBalancer services (EXTERNAL_RANGE) and toServices in policies
    resources: [services]
    verbs: [get, list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [""] # to publish external IPs
    resources: [services/status]
    verbs: [patch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, watch]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [list, watch]
  - apiGroups: [cilium.io]
    resources: [ciliumnetworkpolicies, ciliumclusterwidenetworkpolicies]
    verbs: [list, watch]
  - apiGroups: [k8s.cni.cncf.io] # secondary networks
    resources: [network-attachment-definitions]
    verbs: [list, watch]
  - apiGroups: [""] # to set the network-status annotation
    resources: [pods/status]
    verbs: [patch]
  - apiGroups: [apiextensions.k8s.io] # to create the NetworkAttachmentDefinition CRD if it is missing
    resources: [customresourcedefinitions]
    verbs: [create]
  - apiGroups: [""] # to report policy errors and external IP allocations
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weave-net
  labels: {name: weave-net}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-net}
subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: kube-system}
---
# The first node creates the ConfigMap weave-net, which records the peers. Do not delete it while nodes run.
# The ConfigMap weave-load-balancers records the external IPs of services.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-net
  namespace: kube-system
  labels: {name: weave-net}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-net, weave-load-balancers]
    verbs: [get, update]
  - apiGroups: [""] # to edit the stub zone in CoreDNS (the names on kubeadm and EKS; k3s and AKS; RKE2)
    resources: [configmaps]
    resourceNames: [coredns, coredns-custom, rke2-coredns-rke2-coredns]
    verbs: [get, update]
  - apiGroups: [apps] # to distinguish an uninstall, which removes the stub zone, from a restart
    resources: [daemonsets]
    resourceNames: [weave-net]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [create]
  # to create the account weave-net-cleanup, which removes the stub zone after the account weave-net is deleted;
  # RBAC lets weave-net grant only permissions that are listed here
  - apiGroups: [""]
    resources: [serviceaccounts]
    verbs: [create]
  - apiGroups: [""]
    resources: [serviceaccounts/token]
    resourceNames: [weave-net-cleanup]
    verbs: [create]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles, rolebindings]
    verbs: [create]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles]
    resourceNames: [weave-net-cleanup]
    verbs: [get, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weave-net
  namespace: kube-system
  labels: {name: weave-net}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weave-net}
subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: kube-system}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-net
  namespace: kube-system
  labels: {name: weave-net}
spec:
  selector:
    matchLabels: {name: weave-net}
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 1
    type: RollingUpdate
  minReadySeconds: 5
  template:
    metadata:
      labels:
        name: weave-net
    spec:
      serviceAccountName: weave-net
      hostPID: true # some runtimes name a pod's network namespace /proc/NUMBER/ns/net
      terminationGracePeriodSeconds: 15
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
        - name: prepare-kernel
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -c
            - |
              for module in br_netfilter vxlan tun nf_tables nf_conntrack; do
                  modprobe -q "$module" || true # it may be built in
              done
              for switch in ipv4/ip_forward bridge/bridge-nf-call-iptables bridge/bridge-nf-call-ip6tables; do
                  [ "$(cat "/proc/sys/net/$switch")" = 1 ] || echo 1 > "/proc/sys/net/$switch" || {
                      echo "cannot set net/$switch, which pods and policy need; does this kernel have br_netfilter?" >&2
                      exit 1
                  }
              done
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 10m
              memory: 50Mi
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: modules, mountPath: /lib/modules, readOnly: true}
      containers:
        - name: weave
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          command: [weave-kube, router, --secret-file=/etc/weave/secret/password]
          workingDir: /tmp # writable, for commands such as `weave check`
          envFrom:
            - configMapRef: {name: weave-net-options}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: PLUGIN_MOUNT_NAMESPACE, value: /proc/1/ns/mnt} # other CNI plugins see the node's files
          ports:
            - {name: metrics, containerPort: 6780}
          startupProbe: # the first nodes wait for each other, and for the API server
            httpGet: {host: 127.0.0.1, port: 6782, path: /status}
            periodSeconds: 2
            failureThreshold: 43200
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 6782, path: /status}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: 6782, path: /status}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 50m
              memory: 100Mi
          securityContext:
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: state, mountPath: /var/lib/weave}
            - {name: run, mountPath: /run/weave}
            - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
            - {name: secret, mountPath: /etc/weave/secret, readOnly: true}
            - {name: options, mountPath: /etc/weave/options, readOnly: true}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            - {name: tun, mountPath: /dev/net}
            - {name: xtables-lock, mountPath: /run/xtables.lock}
            - {name: tmp, mountPath: /tmp}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - name: agent
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          command: [weave-kube, agent]
          envFrom:
            - configMapRef: {name: weave-net-options}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          readinessProbe:
            exec: {command: [test, -e, /run/weave/agent-ready]}
            periodSeconds: 3
            timeoutSeconds: 10 # on a busy node it takes seconds to start a process in a container
          livenessProbe: # the agent updates this file every 10 s, also while the API server is down
            exec: {command: [sh, -c, 'find /run/weave/agent-alive -mmin -2 | grep -q .']}
            periodSeconds: 60
            timeoutSeconds: 20
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 10m
              memory: 50Mi
          securityContext: # the CNI directories may belong to another user
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [DAC_OVERRIDE]}
            seccompProfile: {type: RuntimeDefault}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: state, mountPath: /var/lib/weave}
            - {name: run, mountPath: /run/weave}
            - {name: cni-bin, mountPath: /opt/cni/bin}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            - {name: cni-networks, mountPath: /etc/cni/multus/net.d, readOnly: true}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - name: weave-npc
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          # The port serves only metrics and readiness.
          command: [weave-npc, --http-proxy=apart, --metrics-addr, "0.0.0.0:6781"]
          ports:
            - {name: npc-metrics, containerPort: 6781}
          envFrom:
            - configMapRef: {name: weave-net-options}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 6781, path: /ready}
            periodSeconds: 3
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: 6781, path: /live}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 20m
              memory: 80Mi
          securityContext:
            # SYS_ADMIN creates the proxy's network namespace; the last four capabilities confine and stop haproxy
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [NET_ADMIN, NET_RAW, SYS_ADMIN, SETUID, SETGID, SYS_CHROOT, KILL]}
            seccompProfile: {type: RuntimeDefault}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: run, mountPath: /run/weave}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - name: http-proxy # runs haproxy while a policy has HTTP rules
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          command: [weave-npc, --http-proxy=only]
          envFrom:
            - configMapRef: {name: weave-net-options}
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 20m
              memory: 20Mi
          securityContext:
            # SYS_ADMIN creates the proxy's network namespace; the last four capabilities confine and stop haproxy
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [NET_ADMIN, NET_RAW, SYS_ADMIN, SETUID, SETGID, SYS_CHROOT, KILL]}
            seccompProfile: {type: RuntimeDefault}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: run, mountPath: /run/weave}
      volumes:
        - {name: state, hostPath: {path: /var/lib/weave, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/weave, type: DirectoryOrCreate}}
        - {name: netns, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        - {name: cni-bin, hostPath: {path: "/opt/cni/bin", type: DirectoryOrCreate}}
        - {name: cni-conf, hostPath: {path: "/etc/cni/net.d", type: DirectoryOrCreate}}
        - {name: cni-networks, hostPath: {path: /etc/cni/multus/net.d, type: DirectoryOrCreate}}
        - {name: modules, hostPath: {path: /lib/modules}}
        - {name: tun, hostPath: {path: /dev/net, type: DirectoryOrCreate}}
        - {name: xtables-lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}} # for hosts with iptables-legacy
        - {name: tmp, emptyDir: {}}
        - name: token # mounted only in the containers that call the API server
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        # The kubelet caches a ConfigMap that is only used in envFrom for a few minutes. Mounting it lets the kubelet
        # restart the containers while the API server is down.
        - {name: options, configMap: {name: weave-net-options}}
        - name: secret # the keys `password` and, during a password rotation, `accept`
          secret: {secretName: "weave-password", optional: true, defaultMode: 0400}
