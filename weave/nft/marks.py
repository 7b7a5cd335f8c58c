"""The registry of weave's packet marks and conntrack marks, with the chains that set, read and clear each. No I/O.

Other programs write whole marks that contain weave's bits: NetBird 0x1bd00 and up, wg-quick 0xca6c. So weave's bits of
a packet mark count only together with the bit `VALID`, and weave sets that bit only after it has set or cleared all of
them. A frame enters the bridge without a mark. In the IP stack, `PacketMark.claim_rules` clears the bits first.

    0x80000000  VALID           0x1f000000  one value: UPLINK, MASQUERADED or SOURCE_ROUTE
    0x60001f00  flags           0x00ffe0ff  other programs' bits

A conntrack mark is read only for connections with an address of weave. `weave.nft.rules.mark_boundary` has the chains
that protect the packet mark from other programs, and other programs from the packet mark.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import ClassVar

from weave.nft import hooks
from weave.nft.hooks import TableName
from weave.nft.routing import MAX_UPLINKS, Namespace

ALL_BITS = 0xFFFFFFFF
VALID_BIT = 0x80000000
PACKET_BITS = 0xFF001F00
"""The bits that weave uses in a packet mark that has `VALID_BIT`."""
FOREIGN_BITS = {"Tailscale": 0xFF0000, "kube-proxy": 0xC000, "netavark and portmap": 0x2000}
"""The bits that other programs read with a mask."""
CLEAR_PACKET_BITS = f"meta mark set meta mark & {ALL_BITS ^ PACKET_BITS:#x}"
"""The nft statement that clears all of weave's bits of the packet mark."""
_VALUE_FIELD = 0x1F000000

Chains = Mapping[TableName, tuple[str, ...]]
"""Base chains by table. A base chain stands for the chains that it calls."""


@dataclass(frozen=True, slots=True, eq=False)
class Mark:
    """A value in some bits of a mark."""

    kind: ClassVar[str]
    expression: ClassVar[str]
    name: str
    value: int
    purpose: str
    set_by: Chains = field(default_factory=dict)
    read_by: Chains = field(default_factory=dict)
    cleared_by: Chains = field(default_factory=dict)
    other_users: str = ""
    """The sockets and ip rules that use the mark."""
    field_mask: int = 0
    """The bits that hold the value, if the mark is not a flag."""
    count: int = 1
    """The number of consecutive values in `field_mask`."""
    namespace: Namespace = Namespace.HOST

    @property
    def mask(self) -> int:
        """Return the bits that a match compares."""
        return self.value | self.field_mask

    @property
    def values(self) -> range:
        """Return all values of the mark."""
        step = self.mask & -self.mask
        return range(self.value, self.value + self.count * step, step)

    def match(self, value: int | None = None) -> str:
        """Return the nft match for the mark, or for one of its `values`."""
        masking = "" if self.mask == ALL_BITS else f" & {self.mask:#x}"
        return f"{self.expression}{masking} == {value or self.value:#x}"

    def mismatch(self) -> str:
        """Return the nft match for the absence of the mark."""
        return f"{self.expression} & {self.mask:#x} != {self.value:#x}"

    def set(self, value: int | None = None) -> str:
        """Return the nft statement that sets the mark, or one of its `values`."""
        masking = f" & {ALL_BITS ^ self.field_mask:#x}" if self.field_mask else ""
        kept = "" if self.mask == ALL_BITS else f"{self.expression}{masking} | "
        return f"{self.expression} set {kept}{value or self.value:#x}"


@dataclass(frozen=True, slots=True, eq=False)
class PacketMark(Mark):
    """A mark of one packet. Use `set` where the packet can have no foreign mark, and `claim_rules` elsewhere."""

    kind = "packet"
    expression = "meta mark"

    @property
    def bits(self) -> int:
        """Return the mask without `VALID_BIT`."""
        return self.mask & ~VALID_BIT

    def clear(self) -> str:
        """Return the nft statement that clears the mark."""
        return f"meta mark set meta mark & {ALL_BITS ^ self.bits:#x}"

    def claim_rules(self, match: str, value: int | None = None, *, then: str = "") -> list[str]:
        """Return the rules that set the mark in a packet that may have a foreign mark, and `then` run a statement."""
        return [f"{match} {VALID.mismatch()} {CLEAR_PACKET_BITS}".strip(), f"{match} {self.set(value)} {then}".strip()]


@dataclass(frozen=True, slots=True, eq=False)
class ConntrackMark(Mark):
    """A mark of a connection."""

    kind = "conntrack"
    expression = "ct mark"


VALID = PacketMark(
    "VALID",
    VALID_BIT,
    "weave has set or cleared all of its bits; part of every masked mark, which is cleared with it",
    read_by={
        hooks.STEERING: ("leaving", "leaving_foreign", "entering"),
        hooks.GUARD: ("save_mark", "restore_mark", "unmark_input", "unmark_output", "unmark_postrouting"),
        hooks.OWN: ("proxied", "own", "restore_source"),
        hooks.PUBLISHED: ("mark_hairpin",),
        hooks.VIP_SNAT: ("mark_hairpin", "hide_source"),
        hooks.UPLINKS: ("mark_prerouting", "mark_replies", "mark_output"),
        hooks.EGRESS: ("mark_inbound", "mark_output"),
    },
    cleared_by={
        hooks.STEERING: ("leaving", "leaving_foreign", "entering"),
        hooks.GUARD: ("restore_mark", "unmark_input", "unmark_output", "unmark_postrouting"),
        hooks.OWN: ("proxied", "own", "restore_source"),
        hooks.PUBLISHED: ("mark_hairpin",),
        hooks.VIP_SNAT: ("mark_hairpin", "hide_source"),
        hooks.UPLINKS: ("mark_prerouting", "mark_replies", "mark_output"),
        hooks.EGRESS: ("mark_inbound", "mark_output"),
        hooks.LINKS: ("output",),
    },
)
VIA_PUBLISHED_PORT = PacketMark(
    "VIA_PUBLISHED_PORT",
    VALID_BIT | 0x100,
    "between containers through a published port or an external IP; exempt from network isolation",
    set_by={hooks.PUBLISHED: ("mark_hairpin",), hooks.VIP_SNAT: ("mark_hairpin",), hooks.PRIMARY_IP: ("mark_replies",)},
    read_by={
        hooks.BRIDGED_ISOLATION: ("forward", "drop_icc"),
        hooks.GUARD: ("forward",),
        hooks.ROUTED_ISOLATION: ("forward", "restrict_forward"),
        hooks.VIP_SNAT: ("snat_postrouting", "mark_snat"),
    },
    other_users="an ip rule in backends, for the replies of Docker's published ports",
)
FROM_HOST = PacketMark(
    "FROM_HOST",
    VALID_BIT | 0x200,
    "bypasses the HTTP proxy: sent by the host, or the copy of a SYN that probes a server",
    set_by={
        hooks.STEERING: ("leaving", "leaving_foreign", "calling", "entering"),
        hooks.GUARD: ("restore_mark",),
        hooks.OWN: ("own", "restore_source"),
    },
    read_by={
        hooks.VIP_RETURN_PATH: ("redirect_replies",),
        hooks.STEERING: ("entering",),
        hooks.GUARD: ("save_mark", "unmark_postrouting"),
        hooks.OWN: ("untracked", "restore_source"),
        hooks.POLICY: ("stage-host", "stage-egress", "stage-ingress"),
    },
)
FROM_EXTERNAL = PacketMark(
    "FROM_EXTERNAL",
    VALID_BIT | 0x400,
    "between a container and an external client whose connection enters at another host",
    set_by={hooks.VIP_RETURN_PATH: ("redirect_replies",), hooks.GUARD: ("restore_mark",)},
    read_by={
        hooks.VIP_RETURN_PATH: ("redirect_replies",),
        hooks.BRIDGED_ISOLATION: ("forward",),
        hooks.GUARD: ("save_mark",),
        hooks.EGRESS: ("set_zone",),
        hooks.VIP_SNAT: ("set_zone", "snat_postrouting"),
        hooks.RELAYS[4]: ("relay",),
        hooks.RELAYS[6]: ("relay",),
    },
    cleared_by={hooks.VIP_RETURN_PATH: ("redirect_replies",)},
    other_users="ip rules for reverse path filters",
)
FROM_PROXY = PacketMark(
    "FROM_PROXY",
    VALID_BIT | 0x800,
    "the HTTP proxy's own connections, and the connections to external servers that it filters",
    set_by={
        hooks.STEERING: ("leaving", "leaving_foreign", "calling", "entering"),
        hooks.GUARD: ("restore_mark",),
        hooks.OWN: ("proxied", "own"),
    },
    read_by={
        hooks.EGRESS_REDIRECT: ("redirect_egress",),
        hooks.VIP_RETURN_PATH: ("redirect_replies",),
        hooks.FLOWS: ("output",),
        hooks.STEERING: ("entering",),
        hooks.GUARD: ("save_mark", "unmark_postrouting"),
        hooks.OWN: ("untracked", "proxied", "unmark"),
        hooks.POLICY: ("stage-host", "stage-egress", "stage-ingress"),
    },
    cleared_by={hooks.OWN: ("unmark",)},
)
VIA_EGRESS_IP = PacketMark(
    "VIA_EGRESS_IP",
    VALID_BIT | 0x1000,
    "must be SNATed to an egress IP",
    set_by={
        hooks.EGRESS_REDIRECT: ("redirect_egress",),
        hooks.GUARD: ("restore_mark",),
        hooks.EGRESS_REROUTE: ("mark_outbound",),
    },
    read_by={
        hooks.BRIDGED_ISOLATION: ("forward",),
        hooks.EGRESS_REDIRECT: ("redirect_dnat",),
        hooks.GUARD: ("save_mark",),
        hooks.EGRESS: ("set_zone", "learn_dnat", "mark_outbound", "snat_egress", "check_source"),
    },
    other_users="ip rules for reverse path filters, and in egress clients",
)
UPLINK = PacketMark(
    "UPLINK",
    VALID_BIT | 0x01000000,
    "the secondary uplink on which the request arrived",
    set_by={hooks.UPLINKS: ("mark_prerouting", "mark_replies", "mark_output")},
    read_by={hooks.UPLINKS: ("clear_mark",)},
    cleared_by={hooks.UPLINKS: ("clear_mark",)},
    other_users="ip rules of the uplinks",
    field_mask=_VALUE_FIELD,
    count=MAX_UPLINKS,
)
MASQUERADED = PacketMark(
    "MASQUERADED",
    VALID_BIT | 0x10000000,
    "the source of a masqueraded client was restored for the HTTP proxy",
    set_by={hooks.OWN: ("restore_source",)},
    read_by={
        hooks.STEERING: ("leaving", "leaving_foreign", "entering", "proxy_input"),
        hooks.GUARD: ("unmark_postrouting",),
    },
    field_mask=_VALUE_FIELD,
)
SOURCE_ROUTE = PacketMark(
    "SOURCE_ROUTE",
    VALID_BIT | 0x11000000,
    "the routing table that the host's source routing selects for an egress IP",
    set_by={hooks.EGRESS: ("mark_inbound", "mark_outbound", "mark_output")},
    read_by={hooks.EGRESS: ("clear_mark",)},
    cleared_by={hooks.EGRESS: ("clear_mark",)},
    other_users="ip rules of the egress IPs",
    field_mask=_VALUE_FIELD,
    count=15,
)
INBOUND_REPLY = PacketMark(
    "INBOUND_REPLY",
    VALID_BIT | 0x20000000,
    "from an egress client; allowed only as a reply on an inbound connection",
    set_by={hooks.EGRESS_REDIRECT: ("redirect_egress",), hooks.GUARD: ("restore_mark",)},
    read_by={hooks.GUARD: ("save_mark",), hooks.EGRESS: ("check_source",)},
)
RP_FILTER_BYPASS = PacketMark(
    "RP_FILTER_BYPASS",
    VALID_BIT | 0x40000000,
    "a bridged frame that must pass a reverse path filter",
    set_by={
        hooks.EGRESS_REDIRECT: ("redirect_egress",),
        hooks.GUARD: ("restore_mark",),
        hooks.VIP_SNAT: ("hide_source",),
    },
    read_by={hooks.GUARD: ("save_mark",), hooks.VIP_SNAT: ("restore_source",)},
    cleared_by={hooks.VIP_SNAT: ("restore_source",)},
    other_users="ip rules for reverse path filters",
)

LAN_PROBE = PacketMark(
    "LAN_PROBE",
    0x20000000,
    "a probe that stands for an external client; the sending host does not DNAT it",
    read_by={
        hooks.VIP_DNAT: ("dnat_prerouting", "filter_input", "filter_forward", "dnat_output", "filter_output"),
        hooks.INBOUND: ("dnat_prerouting", "filter_forward"),
        hooks.SERVICES: ("dnat_prerouting", "filter_forward", "dnat_output", "filter_output"),
        hooks.HOST_PORTS: ("dnat_prerouting", "dnat_output"),
    },
    other_users="sockets of `weave check`",
    field_mask=ALL_BITS,
)
RESENT = PacketMark(
    "RESENT",
    0x57E,
    "a DNS reply that weave-npc reinjects",
    read_by={hooks.POLICY: ("resent", "stage-proxied")},
    other_users="sockets of weave-npc",
    field_mask=ALL_BITS,
)
DIVERTED = PacketMark(
    "DIVERTED",
    0x57D,
    "a TCP segment of a local DNS server that weave-npc has copied; the bridge drops it",
    set_by={hooks.POLICY: ("sending",)},
    read_by={hooks.ADMISSION: ("drop_diverted",)},
    field_mask=ALL_BITS,
)
TPROXY = PacketMark(
    "TPROXY",
    1,
    "delivered to the HTTP proxy's sockets",
    set_by={hooks.PROXY: ("arriving",)},
    other_users="the ip rule of the proxy",
    field_mask=ALL_BITS,
    namespace=Namespace.PROXY,
)

CT_PROXIED = ConntrackMark(
    "CT_PROXIED",
    0x800,
    "replies get `FROM_PROXY`",
    set_by={hooks.OWN: ("proxied",)},
    read_by={hooks.OWN: ("proxied", "unmark", "own")},
)
CT_UPLINK = ConntrackMark(
    "CT_UPLINK",
    0x01000000,
    "replies get `UPLINK`",
    set_by={hooks.UPLINKS: ("mark_prerouting",)},
    read_by={hooks.UPLINKS: ("mark_replies", "mark_output")},
    field_mask=0x0F000000,
    count=MAX_UPLINKS,
)
CT_MAY_RETRY = ConntrackMark(
    "CT_MAY_RETRY",
    0x10000000,
    "a refused connection can be retried at another backend",
    set_by={
        hooks.VIP_DNAT: ("dnat_prerouting", "dnat_output"),
        hooks.INBOUND: ("dnat_prerouting",),
        hooks.SERVICES: ("dnat_prerouting", "dnat_output"),
        hooks.HOST_PORTS: ("dnat_prerouting", "dnat_output"),
    },
    read_by={
        hooks.SERVICES: ("filter_input", "filter_forward"),
        hooks.VIP_DNAT: ("filter_input", "filter_forward"),
        hooks.INBOUND: ("filter_forward",),
        hooks.HOST_PORTS: ("filter_input", "filter_forward"),
    },
)
CT_MASQUERADED = ConntrackMark(
    "CT_MASQUERADED",
    0x20000000,
    "requests get `MASQUERADED`",
    set_by={hooks.OWN: ("restore_source",)},
    read_by={hooks.OWN: ("restore_source",)},
)
CT_SNAT_CLIENT = ConntrackMark(
    "CT_SNAT_CLIENT",
    0x40000000,
    "another host has SNATed the client, as the TTL shows",
    set_by={hooks.POLICY: ("stage-ingress",)},
    read_by={hooks.POLICY: ("stage-ingress",)},
)
CT_REROUTED = ConntrackMark(
    "CT_REROUTED",
    VIA_EGRESS_IP.value,
    "an egress client's connection that uses weave's interface",
    set_by={hooks.EGRESS_REROUTE: ("mark_outbound",)},
    read_by={hooks.EGRESS_REROUTE: ("mark_outbound", "clamp_mss", "snat_outbound")},
    namespace=Namespace.CONTAINER,
)

MARKS: tuple[Mark, ...] = tuple(mark for mark in globals().copy().values() if isinstance(mark, Mark))
"""All marks above. Combinations follow."""

PROXY_TO_LOCAL = PacketMark(
    "PROXY_TO_LOCAL", FROM_HOST.value | FROM_PROXY.value, "between the HTTP proxy and a local server; not tracked"
)
RP_FILTER_MARKS = {4: (FROM_EXTERNAL, RP_FILTER_BYPASS), 6: (FROM_EXTERNAL, VIA_EGRESS_IP, RP_FILTER_BYPASS)}
"""The marks with which a bridged frame passes a reverse path filter, for each IP version."""
