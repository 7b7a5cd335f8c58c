# For RKE2: its pod range (docs/kubernetes.md).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../kubernetes
patches:
  - target: {kind: ConfigMap, name: weave-net-options}
    patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata: {name: weave-net-options, namespace: kube-system}
      data:
        IPALLOC_RANGE: 10.42.0.0/16 # RKE2 has its services in 10.43.0.0/16, which overlaps weave's default range
