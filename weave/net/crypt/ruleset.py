"""The nftables table `weave_links`, which drops VXLAN packets that bypass the encrypted tunnels. No I/O.

    output   drop VXLAN outside WireGuard and ESP, except VXLAN to a trusted peer
             clear the mark of packets that enter WireGuard
    input    drop WireGuard's inner addresses on other devices
             drop unencrypted VXLAN from an ESP peer
             from weave-wg, accept only VXLAN and ICMPv6
    forward  drop packets from or to weave-wg

FDB entries and IPsec policies normally keep VXLAN in the tunnels. The table prevents leaks while they change, and after
another process has flushed them. The table exists while encryption is on, and stays when the router exits.
"""

from collections.abc import Iterable

from weave.model.addresses import IPAddress
from weave.net.crypt.keys import INNER_NETWORK
from weave.net.model import WIREGUARD_DEVICE as WIREGUARD
from weave.nft.hooks import LINKS
from weave.nft.table import NftSet, Table, base_chain

PLAIN_SET = "plain"
"""The prefix of the sets with the destinations of plain VXLAN; the IP version follows."""
_FAMILIES = ((4, "ip"), (6, "ip6"))
_ICMPV6 = 58
"""A number, because `nft` looks up names in /etc/protocols, which a container image may lack."""
_DEVICE = f'"{WIREGUARD}"'


def encryption_filter_table(plain: Iterable[IPAddress], esp: Iterable[IPAddress], *, port: int) -> Table:
    """Return the nftables table that allows plain VXLAN for trusted peers, and requires ESP for IPsec peers."""
    protected = frozenset(esp)
    sets = [
        NftSet(
            f"{name}{version}",
            f"type ipv{version}_addr;",
            frozenset(str(ip) for ip in addresses if ip.version == version),
        )
        for name, addresses in ((PLAIN_SET, frozenset(plain) - protected), ("esp", protected))
        for version in (4, 6)
    ]
    vxlan = f"udp dport {port}"
    # Each of WireGuard's own packets passes these chains, so the first rule ends them for most packets.
    not_vxlan = f"meta nfproto ipv4 th dport != {port}"
    output = [_accept_rule(not_vxlan, "not VXLAN"), *_output_rules(vxlan)]
    inbound = [_accept_rule(f"{not_vxlan} iifname != {_DEVICE}", "not VXLAN"), *_input_rules(vxlan)]
    forward = [_drop_rule(f"iifname {_DEVICE}", "from WireGuard"), _drop_rule(f"oifname {_DEVICE}", "into WireGuard")]
    return Table(
        LINKS,
        sets,
        [
            base_chain(LINKS, "output", output),
            base_chain(LINKS, "input", inbound),
            base_chain(LINKS, "forward", forward),
        ],
    )


def _output_rules(vxlan: str) -> Iterable[str]:
    # A VXLAN packet inherits the mark of the container's packet. Later chains would take it for that packet.
    yield _accept_rule(f"oifname {_DEVICE} ip6 daddr {INNER_NETWORK} {vxlan} meta mark set 0", "VXLAN in WireGuard")
    for version, ip in _FAMILIES:
        yield _accept_rule(f"{ip} daddr @esp{version} {vxlan} rt ipsec exists", f"ESP over IPv{version}")
        yield _drop_rule(f"{ip} daddr @esp{version} {vxlan}", f"ESP missing over IPv{version}")
        yield _accept_rule(f"{ip} daddr @{PLAIN_SET}{version} {vxlan}", f"trusted IPv{version} peers")
    yield _drop_rule(f'oifname != "lo" ip6 daddr {INNER_NETWORK}', "inner addresses outside WireGuard")
    yield _drop_rule(vxlan, "VXLAN in the clear")


def _input_rules(vxlan: str) -> Iterable[str]:
    for side in ("saddr", "daddr"):
        yield _drop_rule(
            f'iifname != {{ "lo", {_DEVICE} }} ip6 {side} {INNER_NETWORK}', f"{side} inner outside WireGuard"
        )
    for version, ip in _FAMILIES:
        yield _drop_rule(f"{ip} saddr @esp{version} {vxlan} meta ipsec missing", f"ESP missing from IPv{version}")
    yield _accept_rule(f"iifname {_DEVICE} {vxlan}", "WireGuard")
    yield _accept_rule(f"iifname {_DEVICE} meta l4proto {_ICMPV6}", "errors in WireGuard")
    yield _drop_rule(f"iifname {_DEVICE}", "anything else in WireGuard")


def _accept_rule(match: str, comment: str) -> str:
    return f'{match} accept comment "{comment}"'


def _drop_rule(match: str, comment: str) -> str:
    return f'{match} counter drop comment "{comment}"'
