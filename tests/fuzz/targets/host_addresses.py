"""The lists in a peer record, and a stored host. Allowed: a host that survives the state file, `WireError`."""

from contextlib import suppress

from store.changes import Put
from weave.controllers.hosts.directory import FEATURE, HOSTS, HostDirectory
from weave.controllers.hosts.nicknames import FORMER_NICKNAMES
from weave.mesh.views import PeerView
from weave.model.names import PeerName
from weave.wire import WireError, pack, unpack

NAME = PeerName("02:00:00:00:00:01")


def target(data: bytes) -> None:
    with suppress(WireError):
        HOSTS.decode(data)
    with suppress(WireError):
        directory = HostDirectory({})
        peer = PeerView(
            NAME,
            "h1",
            1,
            "",
            False,
            True,
            1,
            3,
            3,
            (),
            (),
            dict.fromkeys((FEATURE, FORMER_NICKNAMES), unpack(data)),
            (),
        )
        [row] = directory.merge_peer_records([peer])
        assert isinstance(row, Put)
        assert HOSTS.decode(row.value) == directory.hosts[NAME]


SEEDS: list[bytes] = [pack([bytes(4), bytes(16), "fd00::1"]), pack({"a": [bytes(4)], "n": "h1"})]
