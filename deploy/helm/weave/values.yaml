# Each feature adds its own RBAC rules, capabilities, mounts and containers; see docs/reference/kubernetes-permissions.md.
# `make format` generates docs/reference/helm-values.md from the comment above each value.

image:
  # The repository of the image.
  repository: weave.local/weave
  # The tag of the image. Default: the chart's appVersion. In dist/deploy, that is the tag of the build.
  tag: ""
  # When the kubelet pulls the image.
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# k3s or rke2: use the pod range of that distribution.
distribution: ""

# The pod range: one CIDR, or an IPv4 and an IPv6 CIDR for dual stack. It cannot change after the installation.
# Default: 10.32.0.0/12; on k3s and RKE2, 10.42.0.0/16.
podCIDRs: []

# The node's directories for CNI plugins and their configuration. Default: /opt/cni/bin and /etc/cni/net.d.
cni:
  binDir: ""
  confDir: ""

encryption:
  # A Secret with the key `password`, and during a password rotation also `accept`. No router starts without this Secret.
  # If no Secret is named, the routers use the Secret weave-password if it exists, and otherwise the nodes' own keys.
  existingSecret: ""
  # Run the sleeve in the DaemonSet weave-sleeve, so that a router restart does not interrupt links without WireGuard or ESP.
  # If unset, the DaemonSet runs only with existingSecret.
  sleeveDaemonSet: null

cluster:
  # The name of this cluster, such as eu-west, to join other clusters (docs/clusters.md).
  # encryption.existingSecret must then contain the password of the joined network.
  name: ""
  # The CIDR that contains the pod ranges of all clusters, such as 10.32.0.0/11. For dual stack, add a comma and an IPv6 CIDR.
  networkRange: ""
  # Relays, or hosts of other clusters, that the nodes connect to, such as [relay.example.com, "203.0.113.7:6783"].
  peers: []

dns:
  # Add a stub zone for weave.local to the CoreDNS configuration.
  stubZone: true
  # Also serve Kubernetes service names in this domain, such as cluster.local.
  clusterDomain: ""

networkPolicy:
  # Enforce NetworkPolicy, ClusterNetworkPolicy and Cilium's policies.
  enabled: true

httpRules:
  # Enforce the HTTP rules of Cilium's policies. If disabled, a port with HTTP rules stays closed.
  enabled: false
  # Run the proxy in the DaemonSet weave-http-proxy, so that its connections survive upgrades of weave-net.
  proxyDaemonSet: false

loadBalancer:
  # Assign external IPs to services of type LoadBalancer.
  enabled: false
  # The default pool, such as [192.168.1.50-192.168.1.60].
  ranges: []
  # Named pools, such as {public: [203.0.113.8/29]}.
  pools: {}
  # Also serve the services that have no loadBalancerClass.
  default: true

bgp:
  # The BGP peers of every node, such as [{address: 192.168.1.1, as: 64512}]; `port` is optional.
  peers: []
  # The AS number of the nodes.
  as: 64513

secondaryNetworks:
  # Let pods select NetworkAttachmentDefinitions. The chart creates their CRD if it is missing.
  enabled: false
  # The namespaces whose networks any pod can select; "*" for all.
  namespaces: []

monitoring:
  # Create a PodMonitor for the Prometheus Operator.
  podMonitor:
    enabled: false
    labels: {}
  # Create a ConfigMap with the Grafana dashboard. Grafana's sidecar finds the ConfigMap by these labels.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}

hooks:
  # Helm hooks clean up after an uninstall. Without hooks, the agents create the CRD of secondary networks and remove the
  # stub zone; they then need the permission to create CRDs and roles.
  enabled: true

crds:
  # Create the CRDs of the enabled features. They are never deleted. Helm skips a CRD that another program has created.
  enabled: true

uninstall:
  # Also remove the bridge, the nftables tables and the state from every node. This disconnects all running pods.
  purge: false
  # Include the uninstall hooks in the output of `helm template`. Only for a tool that runs hooks, such as Argo CD.
  render: false

router:
  # Run the router as a privileged container, instead of with a list of capabilities.
  privileged: false

# Other keys of weave-net-options, such as {WEAVE_MTU: 1400}; see docs/reference/kubernetes-options.md.
# Helm does not check their names. Quote "on" and "off".
options: {}
# Extra router options, such as [--no-flows].
extraArgs: []

resources:
  # Requests and limits of the container weave.
  router:
    requests: {cpu: 50m, memory: 100Mi}
    limits: {memory: 1Gi}
  # Requests and limits of the container agent.
  agent:
    requests: {cpu: 10m, memory: 50Mi}
    limits: {memory: 512Mi}
  # Requests and limits of the container weave-npc.
  policyController:
    requests: {cpu: 20m, memory: 80Mi}
    limits: {memory: 1Gi}
  # Requests and limits of the container http-proxy.
  httpProxy:
    requests: {cpu: 20m, memory: 20Mi}
    limits: {memory: 1Gi}
  # Requests and limits of the DaemonSet weave-sleeve.
  sleeve:
    requests: {cpu: 50m, memory: 50Mi}
    limits: {memory: 512Mi}

# How the pods of weave-net are replaced. A node that is down counts as unavailable. maxSurge is refused.
updateStrategy:
  type: RollingUpdate
  rollingUpdate: {maxUnavailable: 1}

# Annotations for the pods of all DaemonSets.
podAnnotations: {}
# Labels for the pods of all DaemonSets.
podLabels: {}
# The priority class of the pods of all DaemonSets.
priorityClassName: system-node-critical
# The affinity of all DaemonSets. Virtual nodes cannot run a DaemonSet.
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - {key: type, operator: NotIn, values: [virtual-kubelet]}
            - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
# The nodes that run weave.
nodeSelector: {kubernetes.io/os: linux}
# The tolerations of all DaemonSets.
tolerations:
  - operator: Exists
