# Optional; apply this file in addition to weave.yaml.
#
# Generated from deploy/helm/weave by `make manifests`.
---
# Runs the proxy for HTTP rules (docs/policy-http.md) in a separate pod, so that its connections survive restarts and upgrades
# of weave-net. This pod takes over when the node's weave-net pod next restarts. Updating this DaemonSet does not replace
# its pods. To upgrade haproxy, delete the pods:
#
#   kubectl -n kube-system delete pods -l name=weave-http-proxy
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-http-proxy
  namespace: kube-system
  labels: {name: weave-http-proxy}
spec:
  selector:
    matchLabels: {name: weave-http-proxy}
  updateStrategy:
    type: OnDelete
  template:
    metadata:
      labels:
        name: weave-http-proxy
    spec:
      hostPID: true # weave-npc finds the proxy by its pid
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
            - {name: options, mountPath: /etc/weave/options, readOnly: true}
      volumes:
        - {name: run, hostPath: {path: /run/weave, type: DirectoryOrCreate}}
        - {name: options, configMap: {name: weave-net-options}} # allows restarts while the API server is down
