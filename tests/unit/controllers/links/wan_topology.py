"""Build the topology of a network with WAN links."""

from weave.mesh.views import LinkView, PeerView
from weave.model.names import PeerName

ADDRESSES = {"vps": "172.31.0.10", "home1": "192.168.1.2", "home2": "192.168.1.3", "office": "192.168.1.2"}
CONNECTIONS = (
    ("home1", "vps", "198.51.100.101"),
    ("home2", "vps", "198.51.100.101"),
    ("office", "vps", "198.51.100.102"),
    ("home2", "home1", "192.168.1.3"),
)
"""The dialling host, the accepting host, and the source IP that the accepting host sees."""


def topology(
    local: str, connections: tuple[tuple[str, str, str], ...] = CONNECTIONS, addresses: dict[str, str] = ADDRESSES
) -> list[PeerView]:
    links: dict[str, list[LinkView]] = {name: [] for name in addresses}
    for dialler, acceptor, source in connections:
        links[dialler].append(LinkView(PeerName(acceptor), "", "", outbound=True, established=True))
        links[acceptor].append(LinkView(PeerName(dialler), "", f"{source}:4711", outbound=False, established=True))
    return [
        PeerView(PeerName(name), name, 1, "", name == local, True, 6783, 1, 1, (ip,), (), {}, tuple(links[name]))
        for name, ip in addresses.items()
    ]
