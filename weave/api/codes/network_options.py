"""The findings about the Docker daemon, and about the options and the published ports of its networks."""

from weave.api.diagnosis.findings import Basis, Failure, Risk

NETWORK_OPTION_NOT_ENFORCED = Failure(
    "network-option-not-enforced",
    "router",
    "the network {network} is more open than a bridge network, because weave does not enforce {options}",
    remedy="recreate the network without that setting, and restrict its traffic with `internal: true` or a policy",
)
NETWORK_OPTION_NEEDS_RESTART = Failure(
    "network-option-needs-restart",
    "router",
    "the options of the network {network} do not restrict {container}, which started before weave enforced them",
    remedy="restart the container",
)
NETWORK_DEFAULT_NOT_ENFORCED = Failure(
    "network-default-not-enforced",
    "router",
    "the network {network} is more open than a bridge network, because it lacks dockerd's default {options}",
    remedy="recreate the network; if this error remains, override that option in the network's `driver_opts`",
)
NETWORK_DEFAULTS_UNKNOWN = Risk(
    "network-defaults-unknown",
    "router",
    "weave networks may lack the restrictions of dockerd's `default-network-opts`: {error}",
    remedy="correct that file, or set the restrictions in each network's `driver_opts`",
)
NETWORK_OPTION_IGNORED = Risk(
    "network-option-ignored",
    "router",
    "the network {network} has settings that have no effect with weave: {options}",
    remedy="recreate the network without these settings",
)
NETWORK_DEFAULT_IPV6_IGNORED = Risk(
    "network-default-ipv6-ignored",
    "router",
    "the network {network} has no IPv6, because dockerd's default com.docker.network.enable_ipv6 applies only to "
    "bridge networks",
    remedy="recreate the network with `enable_ipv6: true`, or remove that default from dockerd",
)
GWBRIDGE_MTU_TOO_LARGE = Risk(
    "gwbridge-mtu-too-large",
    "router",
    "docker_gwbridge has the MTU {mtu}, but dockerd is configured for {daemon_mtu}, so the downloads of containers in "
    "weave networks can hang",
    remedy="stop these containers, run `docker network rm docker_gwbridge`, and start them again",
)
GWBRIDGE_TOO_SMALL = Risk(
    "gwbridge-too-small",
    "router",
    "the subnet {subnet} of docker_gwbridge limits all weave networks of this host to {capacity} running containers",
    remedy="stop these containers, run `docker network rm docker_gwbridge`, and start them again; if this warning "
    "remains, add a larger pool to dockerd's `default-address-pools`",
)
RUNTIME_UNRESPONSIVE = Risk(
    "runtime-unresponsive",
    "container",
    "Docker is stopped or does not respond, so the containers of this host are down or unknown",
    remedy="start Docker, or read its log; if this host no longer uses Docker, run `weave config set docker off`",
)
DOCKER_HAIRPIN_BLOCKED = Risk(
    "docker-hairpin-blocked",
    "router",
    "containers in weave networks cannot reach each other's published ports on this host, because Docker uses its "
    "nftables backend without the userland proxy",
    remedy="set `userland-proxy: true` or `firewall-backend: iptables` in daemon.json",
)
CONTAINER_NETWORK_MISSING = Risk(
    "container-network-missing",
    "container",
    "the container {container} runs without its network {network}; Docker 29 removes a network after a failed start",
    remedy="recreate the container, as with `docker compose up -d --force-recreate`",
)
ICC_DISABLED = Failure(
    "icc-disabled",
    "isolation",
    "the network {network} has enable_icc=false, which blocks the traffic between containers",
    remedy="to allow the traffic, recreate the network without that option",
    basis=Basis.INFERRED,
)
PUBLISHED_PORT_LOST = Failure(
    "published-port-lost",
    "router",
    "Docker has not published the ports of {container}, because the {driver} network {network} is its gateway",
    remedy="connect to the container's IP in {network}, or add a bridge network whose name sorts before {network}",
)
PUBLISHED_PORT_OTHER_NETWORK = Risk(
    "published-port-other-network",
    "router",
    "the published port {port} of {container} reaches a server that binds {address} in the network {network}; the "
    "bridge driver would not publish that IP",
    remedy="if the server is only for {network}, remove the published port; otherwise let the server bind 0.0.0.0",
    basis=Basis.INFERRED,
)
CONTAINER_FIREWALL_BYPASSED = Risk(
    "container-firewall-bypassed",
    "container",
    "{container} is more open than on a bridge network: its rule `{rule}` restricts {assumed}, but not {interface}",
    remedy="match `eth+` (nftables: `eth*`) instead of {assumed}, or add a rule for {interface}; weave blocks the "
    "external IPv6 that would bypass such a rule",
    basis=Basis.INFERRED,
)
CONTAINER_FIREWALL_BLOCKS_NETWORK = Risk(
    "container-firewall-blocks-network",
    "container",
    "the {hook} rules of {container} allow the subnet of docker_gwbridge, but not its network {subnet} on {interface}",
    remedy="if {container} needs the other containers, allow {subnet} on {interface} in its firewall",
    basis=Basis.INFERRED,
)
HOST_RULE_MISSES_NETWORK = Risk(
    "host-rule-misses-network",
    "firewall",
    "the network {network} is more open than a bridge network: `{rule}` in {chain} misses its outbound connections and "
    "published ports, which have IPs of docker_gwbridge",
    remedy="replace the rule with the label weave.egress or weave.allow; if the rule is only for weave's bridge, match "
    "that interface",
    basis=Basis.INFERRED,
)
ROUTE_VIA_CONTAINER = Risk(
    "route-via-container",
    "container",
    "{container} routes {destination} through the container {gateway}, and the source guard drops the replies",
    remedy="share that container's network namespace (`network_mode: service:NAME`), or start the routers with "
    "--no-source-guard",
    router_option="--no-source-guard",
    basis=Basis.INFERRED,
)
CONTAINER_HAS_TWO_IDENTITIES = Risk(
    "container-has-two-identities",
    "container",
    "{client} is connected to {container} at both {first} and {second}, and may count it as two cluster members; the "
    "container has kept a previous IP as a secondary address",
    remedy="give cluster members static IPs, or recreate the network with the driver option secondary_addresses=false",
    basis=Basis.INFERRED,
)
PEER_ON_GATEWAY_BRIDGE = Risk(
    "peer-on-gateway-bridge",
    "container",
    "{container} sends to port {port} of {address}, but an IP of docker_gwbridge reaches no other container; a peer "
    "probably advertises the IP of its default route",
    remedy="let each peer advertise its service name, or the IP that $HOSTNAME resolves to",
    basis=Basis.INFERRED,
)
IPV6_CLIENTS_HIDDEN = Risk(
    "ipv6-clients-hidden",
    "router",
    "{container} sees the IPv6 clients of port {port} as a private IPv4 address, which allow lists may trust; they "
    "arrive through docker-proxy, because {reason}",
    remedy="publish the port only for IPv4, as 0.0.0.0:{port}:{target}; to keep IPv6, {fix}",
)
