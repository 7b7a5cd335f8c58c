"""The codes for joined clusters and container networks."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Risk

CLUSTER_PEER_FAILED = Failure(
    "cluster-peer-failed", "router", "cannot connect to --cluster-peer {address}: {cause}", remedy="{remedy}"
)
CLUSTER_UNREACHABLE = Failure(
    "cluster-unreachable",
    "router",
    "no host of the cluster {cluster} is reachable",
    remedy="check `weave status connections` in both clusters. Only if {cluster} no longer exists, remove it with "
    "`weave cluster leave {cluster}`",
)
CLUSTER_UNROUTED = Failure(
    "cluster-unrouted",
    "router",
    "this host has no route to the cluster {cluster}: the range {range} overlaps the host's route {route}",
    remedy="move that network out of --network-range",
    router_option="--network-range",
)
CLUSTER_SPLIT = Failure(
    "cluster-split",
    "router",
    "{peer} has this cluster's name and range, but is not connected to this cluster, and may allocate the same "
    "addresses",
    remedy="if it belongs to this cluster, run `weave connect HOST`, "
    "otherwise give it another --cluster-name and "
    "--ipalloc-range",
    router_option="--cluster-name",
)
CLUSTER_LEFT = Failure(
    "cluster-left",
    "router",
    "the cluster {cluster} has left the network",
    remedy="remove the cluster options from its routers: run `weave config unset cluster-name network-range "
    "cluster-peer` on each installed host, and `weave cluster name --undo` if that command named the cluster. To "
    "join again, run `weave cluster join TOKEN` with a new token. "
    "To restore a relay instead, run `weave reset --force` and "
    "`weave install --relay` on the relay, then join each site to it with a new token",
)
CLUSTER_NOT_TRACED = Risk(
    "cluster-not-traced",
    "address",
    "{address} is in the cluster {name}, whose hosts and policies are not traced",
    remedy="to see whether a policy denies the connection, run on a host of {name}",
    fix_command="weave flows --denied",
    basis=Basis.NOT_TESTED,
)
CLUSTER_SUBNET_ISOLATED = Failure(
    "cluster-subnet-isolated",
    "clusters",
    "{destination} is in the cluster {cluster}, and only the default subnet {default} reaches other clusters",
    remedy="attach the client to the default subnet",
)
CLUSTERS_JOINED = Note(
    "clusters-joined",
    "clusters",
    "{message}",
    remedy="the other clusters were not checked; check each from one of its hosts",
    meaning="lists the joined clusters, whose hosts were not checked",
)
ADDRESS_IN_NO_CLUSTER = Failure(
    "address-in-no-cluster",
    "clusters",
    "{destination} is in --network-range, but in no joined cluster",
    remedy="to list the clusters, run",
    fix_command="weave cluster ls",
)
CLUSTER_IGNORED = Failure(
    "cluster-ignored",
    "clusters",
    "this host ignores the cluster {cluster}: {reason}",
    remedy="to remove that cluster, run `weave cluster leave {cluster}`",
)
CLUSTER_ADDRESS_UNKNOWN = Failure(
    "cluster-address-unknown",
    "clusters",
    "no container or host of the cluster {cluster} has {destination}",
    remedy="check in that cluster that the container is running",
)
CLUSTER_HOSTS_UNREACHABLE = Risk(
    "cluster-hosts-unreachable",
    "clusters",
    "cannot reach {down} in the cluster {cluster}",
    remedy="for the cause, run `weave status connections` on a host of that cluster",
)
CLUSTER_LINK_DOWN = Failure(
    "cluster-link-down",
    "clusters",
    "there is no data path to {dead} in the cluster {cluster}",
    remedy="allow UDP on the router's port between the sites, or to a relay; `weave status links` shows the reason",
)
NETWORKS_ISOLATED = Failure(
    "networks-isolated",
    "isolation",
    "{destination} is in the network {network}, the client is in {client_network}, and networks are isolated "
    "from each other",
    remedy="to allow the traffic, connect the client to {network} with `docker network connect` or `podman network "
    "connect`",
    basis=Basis.INFERRED,
)
