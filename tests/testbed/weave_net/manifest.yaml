# The objects of an encrypted Weave Net with its own range and MTU. The pod only runs a process named weaver.
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: ServiceAccount, metadata: &metadata {name: weave-net, namespace: kube-system}}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: *metadata}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: weave-net}}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: *metadata
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weave-net}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    metadata: {name: weave-net}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-net}
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: weave-net, namespace: kube-system, annotations: {kube-peers.weave.works/peers: '{"Peers": []}'}}
  - apiVersion: v1
    kind: Secret
    metadata: {name: weave-passwd, namespace: kube-system}
    stringData: {weave-passwd: "the old password\n"}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: *metadata
    spec:
      selector: {matchLabels: {name: weave-net}}
      template:
        metadata: {labels: {name: weave-net}}
        spec:
          hostNetwork: true
          terminationGracePeriodSeconds: 1
          tolerations: [{operator: Exists}]
          containers:
            - name: weave
              image: lab.local/weave-kube:2.8.1
              command: [sh, -c, 'printf weaver > /proc/self/comm; while sleep 1; do :; done']
              env:
                - {name: HOSTNAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
                - {name: IPALLOC_RANGE, value: 10.200.0.0/16}
                - {name: WEAVE_MTU, value: "1300"}
                - {name: WEAVE_PASSWORD, valueFrom: {secretKeyRef: {name: weave-passwd, key: weave-passwd}}}
