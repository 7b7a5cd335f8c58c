"""The hosts of findings. h1 and h2 are the two routers of the fake report."""

from weave.api.diagnosis.findings import Host
from weave.diagnosis.status import Bridge, Peer, RouterStatus
from weave.model.names import PeerName

ME = PeerName("7a:9f:eb:b6:0c:6e")
YOU = PeerName("7e:01:02:03:04:05")
HOST1, HOST2, HOST3 = Host(ME, "h1"), Host(YOU, "h2"), Host.named("h3")
RECEIVER = RouterStatus(ME, "h1", Bridge("weave"), 6783, peers=[Peer(YOU, "h2", False, True, None)])
"""The status of the router that decodes a response."""


def host_of(nickname: str) -> Host:
    return {"h1": HOST1, "h2": HOST2}.get(nickname, Host.named(nickname))
