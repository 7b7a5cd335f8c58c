# The values from which deploy/render.sh renders deploy/kubernetes/weave.yaml. That manifest has the permissions of all
# features, so that editing the ConfigMap weave-net-options is enough to use a feature.
httpRules: {enabled: true}
loadBalancer: {enabled: true}
secondaryNetworks: {enabled: true}
hooks: {enabled: false}
# The capabilities need an AppArmor setting, and no such setting is valid in all supported versions of Kubernetes.
router: {privileged: true}
