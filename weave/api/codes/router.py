"""The codes for the warnings of the router's components."""

from weave.api.diagnosis.findings import Failure, Risk

RECONCILE_FAILED = Failure(
    "reconcile-failed",
    "router",
    "{message}",
    remedy="the router retries until the error is resolved; `weave logs` has the details",
    meaning="a control loop of the router keeps failing; the finding quotes its error",
)
NOTIFICATION_FAILED = Risk(
    "notification-failed",
    "router",
    "the last notification from this host to the receiver {receiver} was not delivered: {reason}",
    remedy="check the receiver, and run `weave notify test {receiver}` on this host",
)
HOST_CLONED = Failure(
    "host-cloned",
    "router",
    "another machine runs with the key of this peer ({name}), so IP allocation is suspended on both: "
    "one machine is {nickname} at {address}, and the other is at {other_address}",
    remedy="find out by the addresses which machine is the copy, stop its router and delete its state directory; "
    "allocation then resumes on the original",
)
PEER_CLONED = Failure(
    "peer-cloned",
    "router",
    "two machines run with the key of peer {name} ({nickname}), at {address} and at {other_address}",
    remedy="find out by the addresses which machine is the copy, stop its router and delete its state directory",
)
STATE_OUTDATED = Risk(
    "state-outdated",
    "router",
    "the state file is older than what other peers have stored about this peer",
    remedy="was it restored from a backup? The missing state was recovered, so no action is needed",
)
STATE_NOT_STORED = Failure(
    "state-not-stored",
    "router",
    "{message}",
    remedy="make sure that the state directory is writable and has free space",
    meaning="the router cannot write its state file",
)
LABELS_UNKNOWN = Failure(
    "labels-unknown",
    "router",
    "the labels of container {container} ({addresses}) are unknown, so its traffic is dropped wherever a policy or "
    "egress rule could select it",
    remedy="if `weave attach` attached it, repeat that command with every --label (if it has none, run "
    "`weave detach {container}` first); otherwise restart the container (with at most 62 labels, if it is of a "
    "Compose project)",
)
RANGE_OVERLAPS_ROUTE = Risk(
    "range-overlaps-route", "router", "{message}", meaning="a route of the host overlaps the allocation range"
)
SLEEVE_FAILED = Risk("sleeve-failed", "router", "{message}", meaning="the sleeve process cannot run")
DIRECT_ROUTING_FAILED = Risk(
    "direct-routing-failed", "router", "{message}", meaning="the kernel refuses the rules for --direct-subnets"
)
DNS_NOT_LISTENING = Risk("dns-not-listening", "router", "{message}", meaning="weave DNS cannot bind an address")
SECOND_ROUTER = Risk(
    "second-router",
    "router",
    "a second router tried to start on this host and was refused",
    remedy="if a service or container keeps starting that router, stop it",
)
POLICY_NOT_LOADED = Failure(
    "policy-not-loaded",
    "router",
    "all containers on this host are blocked, because weave-npc has not loaded its rules since the boot or a flush",
    remedy="start weave-npc, and fix what `weave policy status` reports; to stop using policy, run `weave-npc --wipe`",
)
TOO_MANY_HOST_ADDRESSES = Risk(
    "too-many-host-addresses",
    "router",
    "this host has {count} IP addresses, but publishes only {limit}; network policy on other hosts treats the "
    "remaining addresses as external",
)
INTERFACE_NOT_REMOVED = Risk(
    "interface-not-removed",
    "router",
    "{message}",
    meaning="an interface of another network could not be removed from a container",
)
SERVICE_LABEL_INVALID = Failure(
    "service-label-invalid",
    "router",
    "{message}",
    remedy="correct the label, and recreate the container",
    meaning="the label `weave.service` of a container has no effect",
)
DOCKER_SUBNET_MISMATCH = Failure(
    "docker-subnet-mismatch",
    "router",
    "containers in the network {network} cannot reach other hosts: its subnet is {local} on this host, but "
    "{remote} on other hosts",
    remedy="remove and recreate the network on this host",
)
NETWORK_SUBNETS_OVERLAP = Failure(
    "network-subnets-overlap",
    "router",
    "the network {network} is not isolated from the network {other}: its subnet {subnet} overlaps that network's",
    remedy="remove one of the networks, and recreate it without --subnet",
)
NETWORKS_SHARED = Risk(
    "networks-shared",
    "router",
    "the network {network} is not isolated from the network {other}: both use the common subnet",
    remedy="on each host, remove its containers, and run `{runtime} network rm {network} && {runtime} network create "
    "-d weave --opt subnet=own {network}`; if the networks should reach each other, use `subnet=common` instead",
)
NETWORK_COVERS_ADDRESS = Failure(
    "network-covers-address",
    "router",
    "{address} is cut off from its own network, because it is in the subnet {subnet} of the network {network}",
    remedy="give that container another IP, or remove the network and recreate it without --subnet",
)
PUBLISHED_PORT_IPV6_UNREACHABLE = Risk(
    "published-port-ipv6-unreachable",
    "router",
    "IPv6 clients cannot reach the published ports of Podman containers, such as {port}, because IPv6 forwarding is "
    "disabled",
    remedy="set net.ipv6.conf.all.forwarding=1; if the host uses router advertisements, first set accept_ra=2 on its "
    "uplink",
)
COMPOSE_CONFIG_DIFFERS = Risk(
    "compose-config-differs",
    "router",
    "the network {network} is shared with {peer}, which runs {services} with a different configuration, so "
    "containers may connect to the wrong service",
    remedy="if the projects are independent, rename one project (`docker compose -p`) or give its networks "
    "`driver_opts: {{scope: host}}`",
)
COMPOSE_VOLUME_DUPLICATED = Risk(
    "compose-volume-duplicated",
    "router",
    "{project}/{service} has a volume and runs on {hosts}; each host has its own data, and clients use the nearest "
    "container",
    remedy="run `docker compose rm --stop {service}` on each host that should not run it, and place it with a Compose "
    "profile; if the replicas are intended, add the label `weave.replicas: {count}`",
)
SERVICE_FAULT = Failure(
    "service-fault",
    "router",
    "{message}",
    remedy="add the service {service} again, with `--external-ip any`, another external IP or another port",
    meaning="two services use one port of an external IP",
)
SERVICE_TABLE_FAILED = Failure(
    "service-table-failed",
    "router",
    "{container} cannot reach services: {error}",
    remedy="restart the container; if the error returns, check that the kernel has the nftables NAT modules",
)
SERVICE_NETNS_UNKNOWN = Failure(
    "service-netns-unknown",
    "router",
    "{container} cannot reach services: its network namespace is unknown",
    remedy="restart the container",
)
VIP_FAULT = Failure(
    "vip-fault",
    "router",
    "{message}",
    remedy="resolve the reason on at least one host, or choose another address",
    meaning="no host is eligible to own a VIP",
)
EGRESS_FAULT = Risk("egress-fault", "router", "{message}", meaning="an egress rule does not work")
BGP_NOT_EXPOSED = Risk(
    "bgp-not-exposed",
    "router",
    "nothing is announced by BGP, because this host forwards for no external IP and is not exposed",
    remedy="add a service with --external-ip; to announce the container range and service IPs, run `weave expose`",
)
BGP_SESSION_DOWN = Failure(
    "bgp-session-down",
    "router",
    "no BGP session with {neighbour}: {error}",
    remedy="check that the neighbour is reachable on tcp/179, and that its configuration has this host's IP and AS "
    "number",
)
EXPORT_REFUSED = Failure(
    "export-refused",
    "router",
    "cannot export the service {service}: {reason}",
    remedy="change the service or its ServiceExport",
)
TOO_MANY_IMPORTS = Failure(
    "too-many-imports",
    "router",
    "limit of {limit} imported services reached: {service} does not work on this host ({count} over the limit)",
    remedy="export fewer services",
)
