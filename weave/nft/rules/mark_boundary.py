"""The chains that separate weave's packet marks from those of other programs. No I/O.

    bridge --> save_mark --> other programs' mangle chains --> restore_mark --> unmark_postrouting --> NIC or VPN
                                                                           `--> unmark_input --> process
    bridge --> unmark_tunnel --> VXLAN device --> unmark_output --> ... --> unmark_input --> VXLAN device --> bridge

wg-quick and NetBird overwrite the whole mark in prerouting, so the flags wait in `meta priority` during that time. The
conntrack mark cannot store them, because both directions of a connection share it.

A VXLAN packet and its inner frame inherit each other's mark. A bridged frame keeps its mark up to the bridge port: the
HTTP proxy's rules read the mark there, and the flow cache must not cache a marked frame. A veth pair clears the mark.
"""

from weave.nft.hooks import GUARD, PORTS, TUNNELS
from weave.nft.marks import (
    ALL_BITS,
    CLEAR_PACKET_BITS,
    FROM_EXTERNAL,
    FROM_HOST,
    FROM_PROXY,
    INBOUND_REPLY,
    MASQUERADED,
    PACKET_BITS,
    RP_FILTER_BYPASS,
    VALID,
    VALID_BIT,
    VIA_EGRESS_IP,
)
from weave.nft.table import Chain, base_chain, commented_rule

_BRIDGE_FLAGS = (FROM_HOST, FROM_EXTERNAL, FROM_PROXY, VIA_EGRESS_IP, INBOUND_REPLY, RP_FILTER_BYPASS)
"""The marks that a frame can have when the bridge passes it to the IP stack."""
_SAVED = 0x0057E057
"""The other bits of a `meta priority` that stores flags. The value is unlikely as a traffic class."""


def ip_boundary_chains(bridge: str, vxlan_port: int) -> list[Chain]:
    """Return the chains for the table `GUARD`. Each costs an unmarked packet one comparison."""
    vxlan = f"th dport {vxlan_port} meta l4proto 17"
    from_bridge = f'iifname "{bridge}"'
    skip_unmarked = f"{VALID.mismatch()} accept"
    clear = CLEAR_PACKET_BITS
    rules = {
        "save_mark": [
            skip_unmarked,
            f'iifname != "{bridge}" accept',
            f"meta priority set {_SAVED:#x}",
            *(f"{flag.match()} meta priority set meta priority | {flag.bits:#x}" for flag in _BRIDGE_FLAGS),
        ],
        "restore_mark": [
            f"meta priority & {ALL_BITS ^ PACKET_BITS:#x} != {_SAVED:#x} accept",
            f"{VALID.mismatch()} {clear}",
            *(f"meta priority & {flag.bits:#x} == {flag.bits:#x} {flag.set()}" for flag in _BRIDGE_FLAGS),
            "meta priority set none",
        ],
        "unmark_input": ["meta mark 0 accept", f"{vxlan} meta mark set 0", f"{VALID.match()} {from_bridge} {clear}"],
        "unmark_output": [f"{VALID.match()} {vxlan} {clear}"],
        "unmark_postrouting": [
            skip_unmarked,
            f'oifname "{bridge}" accept',
            *(
                commented_rule(f'{mark.match()} meta oifkind "bridge" accept', "for HTTP rules on a runtime's bridge")
                for mark in (FROM_HOST, FROM_PROXY, MASQUERADED)
            ),
            f"{from_bridge} {clear}",
            commented_rule(
                f"meta mark & {ALL_BITS ^ PACKET_BITS:#x} == 0 meta mark != {VALID_BIT:#x} {clear}", "only weave's bits"
            ),
        ],
    }
    return [base_chain(GUARD, name, body) for name, body in rules.items()]


def tunnel_boundary_chain() -> Chain:
    """Return the chain that keeps a foreign mark from selecting the route or the SNAT of a VXLAN packet."""
    return base_chain(PORTS, "unmark_tunnel", [f"meta oifgroup {TUNNELS} meta mark set meta mark & {PACKET_BITS:#x}"])
