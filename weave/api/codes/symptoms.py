"""Groups of codes for `FindingType.explains`: the symptoms that one root cause produces."""

WEAVE_DNS_FAILURES = ("dns-server-down", "dns-server-tcp-down", "dns-first-server-down", "dns-foreign-server-down")
"""A container's queries get no response. Docker's resolver forwards them to weave DNS."""
HOST_TO_CONTAINER_FAILURES = (*WEAVE_DNS_FAILURES, "dns-upstream-failed", "probes-lost-outside")
"""The packets that a host sends or routes to its containers do not arrive."""
LOST_PROBES = ("probes-lost-on-host", "probes-lost-outside", "probes-lost-before-backend", "probes-partly-lost")
DEAD_LINK_SYMPTOMS = ("probes-lost-before-backend", "probes-lost-in-tunnel")
LOST_LARGE_PACKETS = ("large-pings-lost", "large-segments-lost", "large-replies-lost", "link-path-mtu")
UNREACHABLE_ROUTER_SYMPTOMS = (
    "trace-host-unreachable",
    "probe-router-unresponsive",
    "ports-not-listed",
    "dns-host-unreachable",
    "link-without-router",
    "ipam-owners-unreachable",
    "server-gone",
)
ABSENT_ROUTER_SYMPTOMS = (
    *UNREACHABLE_ROUTER_SYMPTOMS,
    "peer-unreachable",
    "mesh-isolated",
    "peer-refuses-connection",
    "peer-connection-dead",
)
ABSENT_HOST_SYMPTOMS = (
    *ABSENT_ROUTER_SYMPTOMS,
    "peer-connect-timeout",
    "peer-no-route",
    "link-down",
    "link-loss",
    "link-no-reply",
    "no-link",
    "peer-left",
    "probes-lost-in-tunnel",
    "probes-lost-uncounted",
)
CONTAINER_OUTAGES = (
    "site-down",
    "site-backend-down",
    "site-backend-unresponsive",
    "site-probe-failed",
    "site-proxy-restarting",
    "published-port-dead",
)
"""What clients see of a container that does not run."""
ROUTING_OUTAGES = ("site-down", "site-not-routed")
"""What clients see of a container whose router the proxy does not get, or rejects."""
