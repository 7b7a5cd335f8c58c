"""Why a host is ineligible to own a VIP: a code with data. No I/O.

Logic compares only codes. `Reason.message` renders the text for reports and logs.
"""

from dataclasses import dataclass
from enum import StrEnum

from weave.api.traffic.vip import ADDRESS_CONFLICT


class IneligibilityCode(StrEnum):
    """The kind of a reason. The values are gossiped, and shown in reports."""

    ADDRESS_CONFLICT = ADDRESS_CONFLICT
    CONTAINER_SUBNET = "container-subnet"
    CORDONED = "cordoned"
    DRAINED = "drained"
    EXCLUDED = "excluded"
    GATEWAY_UNREACHABLE = "gateway-unreachable"
    IPV4_FORWARDING_OFF = "ipv4-forwarding-off"
    IPV6_FORWARDING_OFF = "ipv6-forwarding-off"
    NEEDS_STRICT_ARP = "needs-strict-arp"
    NIC_DISCONNECTED = "nic-disconnected"
    NO_ARP = "no-arp"
    NO_CARRIER = "no-carrier"
    NO_CLAIM = "no-claim"
    NO_CONTAINER_SUBNET = "no-container-subnet"
    NO_DEFAULT_ROUTE = "no-default-route"
    NO_INTERFACE = "no-interface"
    NOT_EXPOSED = "not-exposed"
    NOT_IN_SERVICE_SUBNET = "not-in-service-subnet"
    OTHER = "other"
    PARTITIONED = "partitioned"
    PERMANENT_ADDRESS = "permanent-address"
    RESERVED_ADDRESS = "reserved-address"
    STOPPING = "stopping"


TEMPLATES = {
    IneligibilityCode.ADDRESS_CONFLICT: "the address is used by {}",
    IneligibilityCode.CONTAINER_SUBNET: "the address is in a container subnet",
    IneligibilityCode.CORDONED: "the node is cordoned, and another node is eligible; to undo, run `kubectl uncordon`",
    IneligibilityCode.DRAINED: "the host is drained; to end the maintenance, run `weave drain --undo`",
    IneligibilityCode.EXCLUDED: (
        "the host is excluded by --exclude-host, or by the node label exclude-from-external-load-balancers"
    ),
    IneligibilityCode.GATEWAY_UNREACHABLE: (
        "the host's default gateway does not answer ARP or NDP, and another host's does; check the default route"
    ),
    IneligibilityCode.IPV4_FORWARDING_OFF: "IPv4 forwarding is disabled; set net.ipv4.ip_forward=1",
    IneligibilityCode.IPV6_FORWARDING_OFF: (
        "IPv6 forwarding is disabled; first set accept_ra=2 on the uplink, so that the host keeps its default "
        "route, then set net.ipv6.conf.all.forwarding=1"
    ),
    IneligibilityCode.NEEDS_STRICT_ARP: (
        "kube-proxy makes every node answer ARP for the address; set `ipvs.strictARP: true` in kube-proxy"
    ),
    IneligibilityCode.NIC_DISCONNECTED: (
        "{} has a carrier, but no neighbour answers ARP or NDP; check its switch port and VLAN"
    ),
    IneligibilityCode.NO_ARP: "{} does not use ARP or NDP",
    IneligibilityCode.NO_CARRIER: "{} has no carrier",
    IneligibilityCode.NO_CLAIM: "the router has just started",
    IneligibilityCode.NO_CONTAINER_SUBNET: "the container network has no IPv{} subnet",
    IneligibilityCode.NO_DEFAULT_ROUTE: (
        "the host has no IPv{} default route, and another host has one; add a default route"
    ),
    IneligibilityCode.NO_INTERFACE: "no interface in its subnet",
    IneligibilityCode.NOT_EXPOSED: "the host has no IPv{} address on the container network; run `{}`",
    IneligibilityCode.NOT_IN_SERVICE_SUBNET: (
        "the host has no address in the service's subnet; run `weave expose net:{}`"
    ),
    IneligibilityCode.OTHER: "{}",
    IneligibilityCode.PARTITIONED: "the host is partitioned from all hosts with a backend; run `weave check`",
    IneligibilityCode.PERMANENT_ADDRESS: "the address is a permanent address of {}",
    IneligibilityCode.RESERVED_ADDRESS: "the address is {}",
    IneligibilityCode.STOPPING: "the router is stopping",
}
"""The message of each code, with a field for each item of the data."""


@dataclass(frozen=True, slots=True)
class IneligibilityReason:
    """Why a host is ineligible. The code `OTHER` has the text of an error, or of a router that sent no known code."""

    code: IneligibilityCode
    message_args: tuple[str, ...] = ()

    @property
    def message(self) -> str:
        """Return the text that operators read."""
        return TEMPLATES[self.code].format(*self.message_args)


CORDONED = IneligibilityReason(IneligibilityCode.CORDONED)
DRAINED = IneligibilityReason(IneligibilityCode.DRAINED)
EXCLUDED = IneligibilityReason(IneligibilityCode.EXCLUDED)
GATEWAY_UNREACHABLE = IneligibilityReason(IneligibilityCode.GATEWAY_UNREACHABLE)
NO_CLAIM = IneligibilityReason(IneligibilityCode.NO_CLAIM)
NO_INTERFACE = IneligibilityReason(IneligibilityCode.NO_INTERFACE)
PARTITIONED = IneligibilityReason(IneligibilityCode.PARTITIONED)
STOPPING = IneligibilityReason(IneligibilityCode.STOPPING)
