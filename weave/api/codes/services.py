"""The codes for services, VIPs and egress IPs."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Pass, Risk

LAN_NOT_TESTED = Risk(
    "lan-not-tested",
    "lan",
    "the LAN was not tested: no other host can reach {address} through the LAN, so {host} sent the probes itself",
    remedy="test from an external machine",
    basis=Basis.NOT_TESTED,
)
EXTERNAL_PATH_NOT_TESTED = Note(
    "external-path-not-tested",
    "lan",
    "the route from external clients to {addresses} was not tested",
    remedy="test from an external machine; with BGP, check that the upstream router accepts the routes",
    basis=Basis.NOT_TESTED,
)
EXTERNAL_IP_DENIED = Note(
    "external-ip-denied",
    "policy",
    "{target} was not tested, because policy denies the probes from {sender}",
    basis=Basis.NOT_TESTED,
    meaning="policy closes an external IP to the LAN address of the probing host, and perhaps to all clients",
)
LOAD_BALANCER_PENDING = Risk(
    "load-balancer-pending",
    "service",
    "the LoadBalancer service {service} is pending: it has no external IP",
    remedy="read the reason in the service's events, with `kubectl describe service -n {namespace} {name}`",
)
CLIENT_PATH_NOT_TESTED = Risk(
    "client-path-not-tested",
    "lan",
    "the probes came from {host} ({sender}), so the path between {client} and the LAN was not tested",
    remedy="test from the client; if that fails, check its routes, and the gateway's ARP or NDP entry for {address}",
    basis=Basis.NOT_TESTED,
)
CLIENT_DENIED = Failure(
    "client-denied",
    "packets",
    "{flow}: policy denies {client}",
    remedy="if this client should have access, allow its address in the policy or in the label `weave.allow`",
    basis=Basis.INFERRED,
)
ONLY_PROBES_BLOCKED = Risk(
    "only-probes-blocked",
    "packets",
    "{flow}: the probes came from {sender}, not from {client}, and {host} blocks only {sender}",
    remedy="test from the client",
    basis=Basis.NOT_TESTED,
)
CLIENT_POLICY_NOT_EVALUATED = Risk(
    "client-policy-not-evaluated",
    "router",
    "{flow}: policy was not evaluated for {client}, because the router or weave-npc on {peer} did not respond",
    remedy="check both processes on that host",
    fix_command="weave policy status",
    basis=Basis.NOT_TESTED,
)
EGRESS_PROBES_LOST = Failure(
    "egress-probes-lost",
    "packets",
    "{target} does not work: the probes of {source} are lost between {before} and {after}",
    remedy="check the routes, ip rules, firewalls and tc filters {place}",
    evidence="no probe of {flow} was seen after SNAT",
    basis=Basis.MEASURED,
)
EGRESS_WRONG_SOURCE = Failure(
    "egress-wrong-source",
    "egress",
    "{target} does not work: after SNAT on {host}, the probes of {source} have the source {actual}",
    remedy="check {host} for another SNAT rule, and for a firewall rule that overwrites the packet mark",
    basis=Basis.MEASURED,
)
EGRESS_GATEWAY_DOWN = Failure(
    "egress-gateway-down",
    "egress",
    "the egress rule via {via_host} does not work: that host does not forward, so the outbound traffic is dropped",
    remedy="`weave egress ls` shows the reason",
)
EGRESS_NOT_TESTED = Risk(
    "egress-not-tested",
    "probe",
    "{target} was not tested, because {reason}",
    remedy="test a connection from {source} to an external server",
    basis=Basis.NOT_TESTED,
)
ADDRESS_NOT_TESTED = Risk("address-not-tested", "probe", "{target} was not tested: {error}", basis=Basis.NOT_TESTED)
ADDRESS_TIMED_OUT = Risk(
    "address-timed-out",
    "probe",
    "{target} was not tested, because the probes did not finish in {deadline_s:g} s",
    remedy="test that address alone, with {sender} as FROM and {address} as TO",
    basis=Basis.NOT_TESTED,
)
TOO_MANY_ADDRESSES = Note(
    "too-many-addresses",
    "probe",
    "only {max_addresses} of {count} VIPs and service IPs were probed",
    remedy="to probe another address, specify FROM and TO",
    basis=Basis.NOT_TESTED,
)
PARTLY_TESTED = Risk(
    "partly-tested",
    "probe",
    "only {tested} of the {count} {what} of {destination} were probed",
    remedy="to probe one of the others, specify it",
    basis=Basis.NOT_TESTED,
)
SOURCES_PARTLY_TESTED = Note(
    "sources-partly-tested",
    "probe",
    "{source} matches {count} containers, but the probes came only from {senders}",
    remedy="to test another container, specify its IP as FROM",
    basis=Basis.NOT_TESTED,
)
PROBES_NOT_ALLOWED = Risk(
    "probes-not-allowed",
    "firewall",
    "{target} was not tested",
    basis=Basis.NOT_TESTED,
    meaning="a VIP or service IP was not tested, because a firewall allows only certain clients or limits connections",
)
PORT_RANGE_NOT_TESTED = Risk(
    "port-range-not-tested",
    "probe",
    "only the first port of {protocol}/{first_port}-{last_port} was tested",
    remedy="to test another port, specify it",
    basis=Basis.NOT_TESTED,
)
EGRESS_IP_OWNERLESS = Failure(
    "egress-ip-ownerless",
    "forward",
    "the container must use the egress IP {address}, but no host owns that address",
    remedy="to see the reason, run",
    fix_command="weave status",
)
EGRESS_OWNER_UNREACHABLE = Failure(
    "egress-owner-unreachable",
    "forward",
    "the container must use the egress IP {address}, but its owner {owner} is unreachable",
    remedy="to see the reason, run",
    fix_command="weave status connections",
)
EGRESS_IP_OK = Pass("egress-ip-ok", "forward", "an egress rule assigns the egress IP {address} on {owner}")
EGRESS_HOST_OK = Pass("egress-host-ok", "forward", "an egress rule assigns the address of {via_host}")
EGRESS_HOST_UNREACHABLE = Failure(
    "egress-host-unreachable",
    "forward",
    "the container must use the address of {via_host}, but that host is unreachable",
    remedy="start {via_host}, or remove the rule: `weave egress rm --via {via_host}`",
)
CLIENT_BLOCKED = Failure(
    "client-blocked",
    "packets",
    "{flow}: the probes came from {sender}, not from {client}",
    remedy="on {host}, {text}",
    basis=Basis.INFERRED,
)
SERVICE_IN_OTHER_SUBNET = Failure(
    "service-in-other-subnet",
    "service",
    "the service {service} has no {missing} in the client's subnet ({subnets}), and subnets are isolated",
    remedy="attach the client to the subnet of the backends, or add backends and a service IP (`--address "
    "net:SUBNET`) in the client's subnet",
)
SERVICE_EMPTY = Risk(
    "service-empty",
    "service",
    "the service {service} has no backends, so it refuses connections",
    remedy="start containers {selector} in the subnet of {addresses}, or remove the service: "
    "`weave service rm {service}`",
)
SERVICE_WITHOUT_FORWARDER = Failure(
    "service-without-forwarder",
    "service",
    "no host forwards the service {service}, so it refuses connections",
    remedy="check that a --via host ({hosts}) is up; `weave status` on that host shows why it does not forward",
)
VIA_DISABLED = Risk(
    "via-disabled",
    "service",
    "the service {service} names this host in --via, but the router runs with --no-via",
    remedy="remove the host from the service, or allow forwarding to its LAN with `weave config unset no-via`",
)
VIA_NICKNAME_AMBIGUOUS = Risk(
    "via-nickname-ambiguous",
    "service",
    "this host does not forward the service {service}, because --via also matches another host with the same nickname",
    remedy="rename the host that must not forward: `weave config set nickname NAME`",
)
VIA_TARGET_UNUSABLE = Risk(
    "via-target-unusable",
    "service",
    "this host does not forward the service {service} to {target}: {reason}",
    remedy="correct the name on the LAN's DNS server, or repeat `weave service add` with another --to or --via",
)
VIA_NAME_STALE = Risk(
    "via-name-stale",
    "service",
    "this host cannot resolve {target} ({error}), so it forwards the service {service} to the last known address",
    remedy="check the name servers in the host's /etc/resolv.conf",
)
VIA_NETWORK_LIMIT = Risk(
    "via-network-limit",
    "service",
    "the service {service} has reached the limit of {limit} service IPs, so it is missing in the networks {networks}",
    remedy="repeat `weave service add` with `--address net:SUBNET` for each network that needs it",
)
SERVICE_DRAINING = Risk(
    "service-draining",
    "service",
    "all healthy backends of the service {service} are draining, so it refuses new connections",
    remedy="start another backend, or run `weave service drain --undo {service} {backend}`; on a drained host, run "
    "`weave drain --undo`",
)
SERVICE_DOWN = Failure(
    "service-down",
    "service",
    "the service {service} has no healthy backend, so it refuses connections",
    remedy="check the backends that `weave service ls` lists; if they work, correct the ports or the health check in "
    "the label that defines the service, or else in this command, and run it: `{command}`",
    evidence="{evidence}",
)
IMPORTED_SERVICE_DOWN = Failure(
    "imported-service-down",
    "service",
    "the imported service {service} has no ready backend that this host can use",
    remedy="check the backends in the exporting clusters ({clusters}), and the state of those clusters",
    fix_command="weave cluster ls",
)
VIP_OWNERLESS = Failure(
    "vip-ownerless",
    "vip",
    "no host owns the VIP {address} ({reasons})",
    remedy="if another machine has that address, remove it there, or choose another VIP; else make a host eligible",
)
RETURN_ROUTE_BYPASSES_WEAVE = Failure(
    "return-route-bypasses-weave",
    "route",
    "{backend} routes its replies to {client} via another interface than weave's, so the VIP's owner cannot "
    "translate them",
    remedy="remove the conflicting route in {backend}",
    basis=Basis.INFERRED,
)


RETURN_PATH_FULL = Failure(
    "return-path-full",
    "router",
    "the return path of external IPs is full (limit: {limit} connections), so new connections to this host's backends "
    "fail",
    remedy="run backends on more hosts, or add the service with --near",
)
EGRESS_IP_BYPASSED = Failure(
    "egress-ip-bypassed",
    "egress",
    "the egress IP {address} is not used: {host} SNATs the connections of {source} to {actual}",
    remedy="check for a firewall rule that overwrites the packet mark (weave needs the bit {mark:#x}), and for "
    "another SNAT rule",
    basis=Basis.MEASURED,
)
EGRESS_FAMILY_MISSING = Failure(
    "egress-family-missing",
    "forward",
    "{container} has only the egress IP {egress_ip}, so weave drops its IPv{version} packets to external addresses",
    remedy="add an IPv{version} egress IP for {container} with `weave egress add`",
    basis=Basis.INFERRED,
)
EGRESS_IP_NOT_ROUTED = Risk(
    "egress-ip-not-routed",
    "egress",
    "the egress IP {egress_ip} is not used: {container} routes {address} via {device}, outside the weave network",
    remedy="unless that is intended, remove that route, or run `weave attach --default-route CONTAINER`",
    basis=Basis.INFERRED,
)
EGRESS_IP_NOT_SEEN = Risk(
    "egress-ip-not-seen",
    "egress",
    "the egress IP {address} may not be used: the probes of {source} were answered, but not seen with that source "
    "on {owner}",
    remedy="check which source a server sees; if it is another, check for a firewall rule that overwrites the packet "
    "mark (weave needs the bit {mark:#x}), and for another SNAT rule",
    basis=Basis.MEASURED,
)
VIP_WITHOUT_BACKENDS = Risk(
    "vip-without-backends",
    "service",
    "the external IP {address} of {service} refuses connections, because no backend is healthy over IPv{version}",
    remedy="make the backends listen on IPv{version}, or remove that external IP",
)
PUBLISHED_PORT_TAKEN = Failure(
    "published-port-taken",
    "service",
    "{nickname} does not publish port {port} of the service {service}: {user} has the port",
    remedy="free the port on {nickname}, or publish another port; `ss -tulpn` and `docker ps` list the ports in use",
)
PUBLISH_HOST_AMBIGUOUS = Failure(
    "publish-host-ambiguous",
    "service",
    "the service {service} is not published on {nickname}: several hosts have that nickname",
    remedy="remove the host that must not publish if it is dead, or rename it: `weave config set nickname NAME`",
)
PUBLISH_HOST_UNKNOWN = Failure(
    "publish-host-unknown",
    "service",
    "the service {service} is not published on {nickname}: no host has that nickname",
    remedy="add the service again, with a host from `weave status peers` as --publish",
)
PUBLISHED_WITHOUT_IPV6 = Risk(
    "published-without-ipv6",
    "router",
    "{nickname} does not publish the service {service} on its IPv6 addresses, because IPv6 forwarding is off",
    remedy="set net.ipv6.conf.all.forwarding=1; a host that uses router advertisements also needs accept_ra=2",
)
