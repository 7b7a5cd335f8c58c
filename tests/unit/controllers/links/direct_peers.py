"""Build a peer that offers direct mode."""

from weave.mesh.views import PeerView
from weave.model.names import PeerName

NAME = PeerName("02:00:00:00:00:02")


def peer(**features: object) -> PeerView:
    return PeerView(
        name=NAME,
        nickname="h2",
        uid=1,
        version="3",
        is_self=False,
        reachable=True,
        control_port=6783,
        protocol_min=1,
        protocol_max=1,
        addresses=(),
        trusted_subnets=(),
        features=features,
        links=(),
    )
