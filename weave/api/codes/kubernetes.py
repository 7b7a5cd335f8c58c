"""The codes for Kubernetes Services and the pod network."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Risk

KUBE_SERVICE_NO_ENDPOINTS = Failure(
    "kube-service-no-endpoints",
    "service",
    "the Service {service} has no endpoints: {reason}",
    remedy="compare its selector with `kubectl -n {namespace} get pods --show-labels`, or scale the workload up",
)
KUBE_SERVICE_NOT_READY = Failure(
    "kube-service-not-ready",
    "service",
    "no endpoint of the Service {service} is ready: {endpoints}",
    remedy="check the containers and their readiness probes with `kubectl -n {namespace} describe pods`",
)
KUBE_SERVICE_TARGET_PORT_UNKNOWN = Failure(
    "kube-service-target-port-unknown",
    "service",
    "the Service {service} forwards {flow} to the targetPort {target}, which none of its endpoints has",
    remedy="set targetPort to the name or the number of a container port; in an EndpointSlice of your own, use the "
    "port names of the Service",
)
KUBE_SERVICE_NO_LOCAL_ENDPOINT = Failure(
    "kube-service-no-local-endpoint",
    "service",
    "the Service {service} has `internalTrafficPolicy: Local`, and no endpoint on {node}",
    remedy="run one of its pods on {node}, or set the policy to `Cluster`",
)
KUBE_SERVICE_NOT_FORWARDED = Failure(
    "kube-service-not-forwarded",
    "packets",
    "{flow}: the endpoints of {service} answer {source}, but the ClusterIP {address} fails on {node}",
    remedy="on {node}, check the log of kube-proxy, the firewall rules for {address}, and that "
    "net.bridge.bridge-nf-call-iptables is 1",
    basis=Basis.MEASURED,
)
KUBE_SERVICES_NOT_READ = Note(
    "kube-services-not-read", "service", "Services and EndpointSlices were not checked: {error}", basis=Basis.NOT_TESTED
)
KUBE_SERVICES_NOT_PROBED = Note(
    "kube-services-not-probed",
    "service",
    "the check found no pod on {node} that can probe the Services {services}",
    remedy="specify a client as FROM, and the DNS name of the Service as TO",
    basis=Basis.NOT_TESTED,
)
POD_NETWORK_NOT_PROBED = Note(
    "pod-network-not-probed",
    "probe",
    "the network to the pods on {nodes} was not tested, because no sampled pair of pods is known to pass policy",
    remedy="specify two pods that may connect as FROM and TO",
    basis=Basis.NOT_TESTED,
)
POD_NETWORK_DOWN = Failure(
    "pod-network-down",
    "forwarding",
    "the pods on {source_node} do not reach the pods on {node}, such as {source} to {destination}",
    remedy="check that weave's pod is ready on both nodes, and that no firewall drops the traffic between the nodes",
    basis=Basis.MEASURED,
)
NODE_NEEDS_PASSWORD = Risk(
    "node-needs-password",
    "mesh",
    "this node has no connection to {nodes}, and dials a node's public ExternalIP only if its links are encrypted",
    remedy="if such a node is at another site, remove --no-password from EXTRA_ARGS, and restart the weave pods",
)
MEMBERS_FILE_UNREADABLE = Failure(
    "members-file-unreadable",
    "mesh",
    "cannot read the nodes from {path}: {reason}; without a password, the router admits no peer",
    remedy="check the log of the container `agent`, which writes that file while the API server is reachable",
)
ROUTER_DOES_NOT_ENCRYPT = Risk(
    "router-does-not-encrypt",
    "mesh",
    "the links of {host} are not encrypted, because its router runs with --no-password, unlike other routers",
    remedy="restart the weave pods, so that all routers have the same options",
)
AGENT_DENIED = Failure(
    "agent-denied",
    "container",
    "new pods do not start on this node, because the API server denies weave's agent: {error}",
    remedy="apply the manifest or chart again, and run `kubectl -n kube-system rollout restart daemonset/weave-net`",
)
