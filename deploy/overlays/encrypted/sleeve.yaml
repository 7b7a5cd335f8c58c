# Generated from deploy/helm/weave by `make manifests`.
---
# Runs each node's sleeve tunnel in a separate pod, so that restarting the router does not interrupt its traffic.
# The pods are not replaced automatically (OnDelete). Delete them when the router reports a version mismatch:
#
#   kubectl -n kube-system delete pods -l name=weave-sleeve
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-sleeve
  namespace: kube-system
  labels: {name: weave-sleeve}
spec:
  selector:
    matchLabels: {name: weave-sleeve}
  updateStrategy:
    type: OnDelete
  template:
    metadata:
      labels:
        name: weave-sleeve
    spec:
      terminationGracePeriodSeconds: 5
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
      containers:
        - name: sleeve
          image: weave.local/weave:4.1.0.dev0
          imagePullPolicy: IfNotPresent
          command: [weave-sleeve]
          envFrom:
            - configMapRef: {name: weave-net-options}
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 50m
              memory: 50Mi
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [NET_ADMIN, NET_RAW, SYS_NICE]}
            seccompProfile: {type: RuntimeDefault}
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: tun, mountPath: /dev/net}
            - {name: run, mountPath: /run/weave}
            - {name: options, mountPath: /etc/weave/options, readOnly: true}
      volumes:
        - {name: tun, hostPath: {path: /dev/net, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/weave, type: DirectoryOrCreate}}
        - {name: options, configMap: {name: weave-net-options}} # allows restarts while the API server is down
