"""Store the lagging hosts, so that a restart neither ends nor widens a hold.

key "set" + digest    a set that lagging hosts have last confirmed
key "peer" + name     [digest, has missed a change, [[IP, is ingress]...]]
"""

import logging
from collections.abc import Mapping

from store import Store
from store.changes import Delete, Put
from weave.features.policy.policy_set.gossip import MAX_ROWS, decode_set, encode_set
from weave.features.policy.policy_set.hold.state import HeldAddress, Lag
from weave.features.policy.policy_set.state import PolicySet
from weave.logs import fields
from weave.model.addresses import ip_address
from weave.model.names import PeerName
from weave.wire import WireError, expect_bool, expect_bytes, expect_list, pack, unpack

log = logging.getLogger("weave.policy")

TABLE = "router.policy_lag"
_SET = b"set"
_PEER = b"peer"


class LagStorage:
    """Reads and writes the lagging hosts."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._rows: Mapping[bytes, bytes] = {}

    async def load(self) -> dict[PeerName, Lag]:
        """Return the lagging hosts of the previous router process."""
        self._rows = rows = await self._store.read(TABLE)
        try:
            sets = {key.removeprefix(_SET): decode_set(row) for key, row in rows.items() if key.startswith(_SET)}
            return {
                PeerName(key.removeprefix(_PEER).decode()): _decode_lag(row, sets)
                for key, row in rows.items()
                if key.startswith(_PEER)
            }
        except (WireError, ValueError) as exc:
            log.warning("cannot read which hosts have missed a policy change", extra=fields(reason=exc))
            return {}

    async def save(self, lags: Mapping[PeerName, Lag]) -> None:
        """Store the rows that have changed; raise `CannotStore` if the disk does not accept them."""
        sets = {_SET + lag.baseline.digest: lag.baseline for lag in lags.values()}
        rows = {key: self._rows.get(key) or encode_set(policies) for key, policies in sets.items()}
        rows |= {_PEER + peer.encode(): _encode_lag(lag) for peer, lag in lags.items()}
        if rows != self._rows:
            changed = [Put(TABLE, key, row) for key, row in rows.items() if row != self._rows.get(key)]
            await self._store.commit([*changed, *(Delete(TABLE, key) for key in self._rows if key not in rows)])
            self._rows = rows


def _encode_lag(lag: Lag) -> bytes:
    held = sorted((address.packed, is_ingress) for address, is_ingress in lag.held)
    return pack([lag.baseline.digest, lag.has_missed_change, held])


def _decode_lag(row: bytes, sets: Mapping[bytes, PolicySet]) -> Lag:
    digest, has_missed_change, held = expect_list(unpack(row, max_items=MAX_ROWS), "a lagging host", size=3)
    pairs = [expect_list(pair, "a held IP", size=2) for pair in expect_list(held, "held IPs", max_len=MAX_ROWS)]
    return Lag(
        sets.get(expect_bytes(digest, "a digest"), PolicySet()),
        expect_bool(has_missed_change, "a flag"),
        frozenset(
            HeldAddress(ip_address(expect_bytes(ip, "an IP")), expect_bool(flag, "a flag")) for ip, flag in pairs
        ),
    )
