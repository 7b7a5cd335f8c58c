"""Store the settings of the networks and endpoints that need rules. Docker does not serve its API during a boot.

Earlier releases ignore these tables, and replace the nftables tables that are derived from them.
"""

import logging
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

import trio

from store import Store
from store.changes import Change, Delete, Put
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.features.runtimes.docker.connectivity.options import BridgeOptions
from weave.features.runtimes.docker.connectivity.state import EndpointRecord, NetworkSettings
from weave.logs import fields
from weave.model.addresses import IPAddress, parse_address
from weave.model.runtime_containers import PublishedPort
from weave.wire import Plain, WireError, expect_bool, expect_int, expect_list, expect_map, expect_str, pack, unpack

log = logging.getLogger("weave.docker")

NETWORKS_TABLE = "router.docker.networks"
ENDPOINTS_TABLE = "router.docker.endpoints"
MAX_BINDINGS = 6 * MAX_PORT
"""Docker lists each port of a range, for three protocols and two IP versions."""

T = TypeVar("T")


class _StoredRows(Generic[T]):
    """One table of the state file, by Docker id."""

    def __init__(self, store: Store, table: str, encode: Callable[[T], Plain], decode: Callable[[object], T]) -> None:
        self.rows: dict[str, T] = {}
        self._stored: dict[str, T] = {}
        self._store = store
        self._table = table
        self._encode = encode
        self._decode = decode
        self._lock = trio.Lock()

    async def load(self) -> None:
        for key, value in (await self._store.read(self._table)).items():
            try:
                self.rows[key.decode()] = self._decode(unpack(value, max_bytes=len(value), max_items=MAX_BINDINGS))
            except (WireError, LocalError) as exc:
                log.warning("ignoring an invalid row in the state file", extra=fields(table=self._table, reason=exc))
        self._stored = dict(self.rows)

    async def save(self) -> None:
        async with self._lock:
            rows = dict(self.rows)
            changes: list[Change] = [Delete(self._table, key.encode()) for key in self._stored if key not in rows]
            changes += [
                Put(self._table, key.encode(), pack(self._encode(row)))
                for key, row in rows.items()
                if row != self._stored.get(key)
            ]
            if changes:
                await self._store.commit(changes)
            self._stored = rows


class ConnectivityRecords:
    """The networks and the endpoints by their Docker ids. Change the dictionaries, and then call `save`."""

    def __init__(self, store: Store) -> None:
        self._networks = _StoredRows(store, NETWORKS_TABLE, _encode_network, _decode_network)
        self._endpoints = _StoredRows(store, ENDPOINTS_TABLE, _encode_endpoint, _decode_endpoint)
        self.networks = self._networks.rows
        self.endpoints = self._endpoints.rows

    async def load(self) -> None:
        """Read the records of the previous router process."""
        await self._networks.load()
        await self._endpoints.load()

    async def save(self) -> None:
        """Store the records that have changed."""
        await self._networks.save()
        await self._endpoints.save()


def _encode_network(network: NetworkSettings) -> Plain:
    return {
        "binding": str(network.options.host_binding or ""),
        "icc": network.options.allows_icc,
        "masquerade": network.options.masquerades,
        "internal": network.is_internal,
        "ipv6": network.has_ipv6,
        "dnat": network.allows_ipv6_dnat,
    }


def _decode_network(value: object) -> NetworkSettings:
    row = expect_map(value, "a network")
    icc, masquerade, *flags = (
        expect_bool(row.get(key), key) for key in ("icc", "masquerade", "internal", "ipv6", "dnat")
    )
    return NetworkSettings(BridgeOptions(_decode_address(row.get("binding")), icc, masquerade), *flags)


def _encode_endpoint(record: EndpointRecord) -> Plain:
    return {
        "network": _encode_network(record.network),
        "mac": record.mac,
        "requested": _encode_ports(record.requested_ports),
        "listed": None if record.listed_ports is None else _encode_ports(record.listed_ports),
        "gateway": record.is_gateway,
        "dnat": _encode_ports(record.dnat_ports),
        "blocked": _encode_ports(record.blocked_ports),
        "closed": _encode_ports(record.closed_ports),
    }


def _decode_endpoint(value: object) -> EndpointRecord:
    row = expect_map(value, "an endpoint")
    return EndpointRecord(
        _decode_network(row.get("network")),
        expect_str(row.get("mac"), "a MAC"),
        _decode_ports(row.get("requested")),
        None if row.get("listed") is None else _decode_ports(row["listed"]),
        expect_bool(row.get("gateway"), "gateway"),
        _decode_ports(row.get("dnat")),
        _decode_ports(row.get("blocked", [])),
        _decode_ports(row.get("closed", [])),
    )


def _encode_ports(ports: Iterable[PublishedPort]) -> Plain:
    return [[port.protocol, str(port.host_ip or ""), port.host_port, port.container_port] for port in ports]


def _decode_ports(value: object) -> tuple[PublishedPort, ...]:
    rows = (expect_list(row, "a port", size=4) for row in expect_list(value, "ports", max_len=MAX_BINDINGS))
    return tuple(
        PublishedPort(
            expect_str(protocol, "a protocol"),
            _decode_address(host_ip),
            *(expect_int(number, "a port", 0, MAX_PORT) for number in numbers),
        )
        for protocol, host_ip, *numbers in rows
    )


def _decode_address(value: object) -> IPAddress | None:
    text = expect_str(value, "an address")
    return parse_address(text) if text else None
