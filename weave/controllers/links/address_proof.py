"""Decide at which addresses in `--trusted-subnets` the peers really are. No I/O.

Two sites can use the same private subnet, so an advertised address may belong to an unrelated local machine. A peer
has proved an address if a chain of control connections leads from this host to that address. Each connection is
authenticated, has no NAT, and ends at addresses that are proved too:

    this host ─── 192.168.1.3 ─── 192.168.1.4          both are proved
        └── NAT ── relay ── NAT ── 192.168.1.5         not proved

So a large cluster uses plain VXLAN without a control connection between each pair of hosts.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache

from weave.mesh.views import PeerView
from weave.model.addresses import IPAddress, IPNetwork, parse_host_ip
from weave.model.names import PeerName

CACHED_ADDRESSES = 4096


def verified_peer_addresses(
    views: Sequence[PeerView], trusted_subnets: Sequence[IPNetwork], before: Mapping[PeerName, IPAddress]
) -> dict[PeerName, IPAddress]:
    """Return the trusted address that each peer has proved. `views` may describe a peer once for each mesh.

    A proof in `before` stays valid while the peer advertises that address, so that a router restart changes no link.
    """
    local_peer = next(view.name for view in views if view.is_self)
    advertised = {view.name: set(_parse_addresses(view.addresses)) for view in views}
    seen: dict[PeerName, dict[PeerName, IPAddress]] = {}
    for view in views:
        seen.setdefault(view.name, {}).update(_peers_seen_without_nat(view, advertised))
    proved: dict[PeerName, set[IPAddress]] = {local_peer: advertised.get(local_peer, set())}
    queue = [local_peer]
    while queue:
        witness = queue.pop()
        for peer, address in seen.get(witness, {}).items():
            is_new = address not in proved.get(peer, ()) and seen[peer].get(witness) in proved[witness]
            if is_new and any(address in subnet for subnet in trusted_subnets):
                proved.setdefault(peer, set()).add(address)
                queue.append(peer)
    return {
        **{peer: min(addresses, key=str) for peer, addresses in proved.items() if peer != local_peer},
        **{peer: address for peer, address in before.items() if address in advertised.get(peer, ())},
    }


def _peers_seen_without_nat(
    view: PeerView, advertised: Mapping[PeerName, set[IPAddress]]
) -> Iterator[tuple[PeerName, IPAddress]]:
    """Yield the neighbours that a peer sees at an address that they advertise, each with that address."""
    for link in view.links:
        address = _parse_address(link.address.rpartition(":")[0])
        if link.established and address is not None and address in advertised.get(link.peer, ()):
            yield link.peer, address


def _parse_addresses(texts: Iterable[str]) -> Iterator[IPAddress]:
    return (address for text in texts if (address := _parse_address(text)) is not None)


@lru_cache(CACHED_ADDRESSES)
def _parse_address(host: str) -> IPAddress | None:
    return parse_host_ip(host)
