"""Store the lagging hosts, so that a restart neither ends nor widens a hold.

key "set" + digest    a set that lagging hosts have last confirmed
key "peer" + name     [digest, has missed a change, [[IP, is ingress]...]]
"""

from collections.abc import Mapping
from typing import Any

from store import Store
from weave.controllers.stored_table import InvalidRow, KeyFormat, StoredTable
from weave.features.policy.policy_set.gossip import MAX_ROWS, decode_set, encode_set
from weave.features.policy.policy_set.hold.state import HeldAddress, Lag
from weave.features.policy.policy_set.state import PolicySet
from weave.model.names import PeerName
from weave.schema import BOOL, BYTES, PACKED_IP, list_of, row, row_of
from weave.wire import unpack

TABLE = "router.policy_lag"
_SET = b"set"
_PEER = b"peer"
_HELD = list_of(row_of(HeldAddress, address=PACKED_IP, is_ingress=BOOL), MAX_ROWS).convert(
    frozenset, lambda held: tuple(sorted(held, key=lambda hold: (hold.address.packed, hold.is_ingress)))
)
_LAG = row(BYTES, BOOL, _HELD)
_SET_KEY: KeyFormat[bytes] = (lambda digest: _SET + digest, lambda key: key.removeprefix(_SET))
_PEER_KEY: KeyFormat[Any] = (lambda peer: _PEER + peer.encode(), lambda key: key.removeprefix(_PEER).decode())
# A skipped row would end a hold.
BASELINES = StoredTable(TABLE, _SET_KEY, encode_set, decode_set, InvalidRow.FAIL)
LAGS = StoredTable(
    TABLE, _PEER_KEY, _LAG.pack, lambda lag: _LAG.decode(unpack(lag, max_items=MAX_ROWS), "a lag"), InvalidRow.FAIL
)


class LagStorage:
    """Reads and writes the lagging hosts."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._baselines: Mapping[bytes, PolicySet] = {}
        self._lags: Mapping[PeerName, tuple[bytes, bool, frozenset[HeldAddress]]] = {}

    async def load(self) -> dict[PeerName, Lag]:
        """Return the lagging hosts of the previous router process."""
        rows = await self._store.read(TABLE)
        self._baselines = BASELINES.decode_rows({key: rows[key] for key in rows if key.startswith(_SET)})
        self._lags = LAGS.decode_rows({key: rows[key] for key in rows if key.startswith(_PEER)})
        return {
            peer: Lag(self._baselines.get(digest, PolicySet()), has_missed_change, held)
            for peer, (digest, has_missed_change, held) in self._lags.items()
        }

    async def save(self, lags: Mapping[PeerName, Lag]) -> None:
        """Store the rows that have changed; raise `CannotStore` if the disk does not accept them."""
        baselines = {lag.baseline.digest: lag.baseline for lag in lags.values()}
        rows = {peer: (lag.baseline.digest, lag.has_missed_change, lag.held) for peer, lag in lags.items()}
        if changes := BASELINES.diff(self._baselines, baselines) + LAGS.diff(self._lags, rows):
            await self._store.commit(changes)
            self._baselines, self._lags = baselines, rows
