"""Store the settings of the networks and endpoints that need rules. Docker does not serve its API during a boot.

Earlier releases ignore these tables, and replace the nftables tables that are derived from them.
"""

import trio

from store import Store
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.defaults import MAX_PORT
from weave.model.addresses import parse_address
from weave.model.containers.runtime_containers import PublishedPort
from weave.runtimes.docker.connectivity.options import BridgeOptions
from weave.runtimes.docker.connectivity.state import EndpointRecord, NetworkSettings
from weave.schema import BOOL, PORT, TEXT, Key, Record, list_of, nullable, row_of
from weave.wire import unpack

MAX_BINDINGS = 6 * MAX_PORT
"""Docker lists each port of a range, for three protocols and two IP versions."""

_OPTIONAL_IP = TEXT.convert(lambda ip: parse_address(ip) if ip else None, lambda ip: str(ip or ""))
_PORT = row_of(PublishedPort, protocol=TEXT, host_ip=_OPTIONAL_IP, host_port=PORT, container_port=PORT)
_PORTS = list_of(_PORT, MAX_BINDINGS)
_NETWORK = Record(
    NetworkSettings,
    options=Record(
        BridgeOptions,
        host_binding=Key("binding", _OPTIONAL_IP),
        allows_icc=Key("icc", BOOL),
        masquerades=Key("masquerade", BOOL),
    ),
    is_internal=Key("internal", BOOL),
    has_ipv6=Key("ipv6", BOOL),
    allows_ipv6_dnat=Key("dnat", BOOL),
)
_ENDPOINT = Record(
    EndpointRecord,
    network=Key("network", _NETWORK),
    mac=Key("mac", TEXT),
    requested_ports=Key("requested", _PORTS),
    listed_ports=Key("listed", nullable(_PORTS)),
    is_gateway=Key("gateway", BOOL),
    dnat_ports=Key("dnat", _PORTS),
    blocked_ports=Key("blocked", _PORTS, if_missing=[]),
    closed_ports=Key("closed", _PORTS, if_missing=[]),
)


def _decode_endpoint(row: bytes) -> EndpointRecord:
    return _ENDPOINT.from_map(unpack(row, max_bytes=len(row), max_items=MAX_BINDINGS))


# A skipped row would lift the restrictions of a network.
NETWORKS = StoredTable("router.docker.networks", TEXT_KEY, _NETWORK.pack, _NETWORK.unpack, InvalidRow.FAIL)
ENDPOINTS = StoredTable("router.docker.endpoints", TEXT_KEY, _ENDPOINT.pack, _decode_endpoint, InvalidRow.FAIL)


class ConnectivityRecords:
    """The networks and the endpoints by their Docker ids. Change the dictionaries, and then call `save`."""

    def __init__(self, store: Store) -> None:
        self.networks: dict[str, NetworkSettings] = {}
        self.endpoints: dict[str, EndpointRecord] = {}
        self._stored_networks: dict[str, NetworkSettings] = {}
        self._stored_endpoints: dict[str, EndpointRecord] = {}
        self._store = store
        self._lock = trio.Lock()

    async def load(self) -> None:
        """Read the records of the previous router process."""
        self.networks |= await NETWORKS.read(self._store)
        self.endpoints |= await ENDPOINTS.read(self._store)
        self._stored_networks, self._stored_endpoints = dict(self.networks), dict(self.endpoints)

    async def save(self) -> None:
        """Store the records that have changed."""
        async with self._lock:
            networks, endpoints = dict(self.networks), dict(self.endpoints)
            changes = NETWORKS.diff(self._stored_networks, networks) + ENDPOINTS.diff(self._stored_endpoints, endpoints)
            if changes:
                await self._store.commit(changes)
            self._stored_networks, self._stored_endpoints = networks, endpoints
