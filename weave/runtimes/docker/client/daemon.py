"""Query Docker's networks, and track whether the daemon is responsive.

A starting Docker daemon starts containers with `restart: always` before it serves its API, and it waits for the weave
driver while it does so. The timeout is therefore short until the daemon serves its API. After a timeout, a circuit
breaker blocks further queries until the daemon responds again.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from weave.errors import EnvironmentFailure
from weave.hooks import Hook
from weave.model.addresses import IPAddress, IPNetwork, is_subnet_of, parse_address, parse_ip_interface, parse_network
from weave.runtimes.docker.client.engine import (
    DockerApiClient,
    JoiningContainer,
    RequestTimeout,
    translate_parse_errors,
)
from weave.runtimes.docker.client.network_store import read_requested_gateways
from weave.runtimes.docker.driver.aliases import NAMES
from weave.system.text_files import read_file

TIMEOUT_S = 1.0
"""The query timeout for a daemon that may be starting. Queries normally take milliseconds."""
SERVING_TIMEOUT_S = 5.0
"""The query timeout for a daemon that serves its API. After a timeout, a container starts without its labels and its
gateway, which a busy host must not cause."""
MAX_CONFIG_BYTES = 4 << 20
UNRESPONSIVE_INTERVAL_S = 0.5
"""The poll interval for a daemon that has stopped responding."""
ABSENCE_INTERVAL_S = 2.0
"""The poll interval for a daemon that has never responded. Many hosts have Docker installed but not running."""


@dataclass(frozen=True, slots=True)
class DockerNetworkInfo:
    """A network as Docker lists it."""

    network_id: str
    name: str
    is_internal: bool
    is_from_compose: bool
    ipam_driver: str
    options: Mapping[str, str]
    """The options of the network driver."""
    ipam_pools: Sequence[Mapping[str, Any]]
    """The subnets with their options (`Subnet`, `IPRange`, `AuxiliaryAddresses`, `Gateway`)."""
    ip_versions: frozenset[int]
    """The enabled address families."""
    raw_json: Mapping[str, Any]

    @property
    def driver(self) -> str:
        """Return the name of the network driver."""
        return str(self.raw_json.get("Driver", ""))

    @property
    def uses_weave_ipam(self) -> bool:
        """Return whether the network uses the weave IPAM driver."""
        return self.ipam_driver in NAMES

    @property
    def subnets(self) -> tuple[IPNetwork, ...]:
        """Return the network's own subnets, omitting weave's shared default subnet, which Docker shows as 0.0.0.0/0."""
        shown = [parse_network(str(pool["Subnet"])) for pool in self.ipam_pools if pool.get("Subnet")]
        return tuple(subnet for subnet in shown if subnet.prefixlen)

    @property
    def gateway_and_aux_addresses(self) -> tuple[IPAddress, ...]:
        """Return the gateway and auxiliary addresses, which are never allocated to a container."""
        return tuple(
            parse_address(str(text).partition("/")[0])
            for pool in self.ipam_pools
            for text in (pool.get("Gateway"), *(pool.get("AuxiliaryAddresses") or {}).values())
            if text
        )


@dataclass(frozen=True, slots=True)
class DefaultAddressPool:
    """An address pool from which Docker allocates a subnet to each network that has no configured subnet."""

    base: IPNetwork
    subnet_prefix_length: int
    """The prefix length of the subnets."""

    def can_allocate(self, subnet: IPNetwork) -> bool:
        """Return whether Docker could have allocated this subnet from the pool."""
        return subnet.prefixlen == self.subnet_prefix_length and is_subnet_of(subnet, self.base)


DEFAULT_POOLS = (
    DefaultAddressPool(parse_network("172.16.0.0/12"), 16),
    DefaultAddressPool(parse_network("192.168.0.0/16"), 20),
)
"""The pools of a daemon without `default-address-pools`."""
UNIQUE_LOCAL = DefaultAddressPool(parse_network("fd00::/8"), 64)
"""The pool for IPv6 subnets in newer versions of Docker."""


class DockerDaemon:
    """Queries one Docker daemon."""

    def __init__(
        self,
        engine: DockerApiClient,
        is_serving: Callable[[], bool] = lambda: True,
        is_new_process: Callable[[], bool] = lambda: False,
    ) -> None:
        """`is_new_process` returns whether the socket belongs to a dockerd that has not served its API yet."""
        self.engine = engine
        self.is_serving_api = is_serving
        """Returns whether Docker has finished starting, and serves its API."""
        self.on_connected = Hook[[]]()
        """Called when Docker responds for the first time, and when it responds again after a timeout."""
        self.on_joining = Hook[[JoiningContainer, str]]()
        """Called with a container that Docker is connecting, and the id of the network."""
        self._data_root = ""
        self._is_new_process = is_new_process
        self._has_ping_timed_out = False
        self._is_unresponsive = False
        self._became_unresponsive = trio.Event()

    @property
    def is_starting(self) -> bool:
        """Return whether the last `ping` has found a Docker that starts its containers before it serves its API.

        A missing or stale socket, a proxy, and a daemon that has stopped responding are no evidence of that.
        """
        return self._has_ping_timed_out and not self.is_serving_api() and self._is_new_process()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Ping the Docker daemon until it responds, at startup and after each request timeout."""
        task_status.started()
        interval_s = ABSENCE_INTERVAL_S
        while True:
            while not await self.ping():  # noqa: ASYNC110 - there is no event for the start of Docker
                await trio.sleep(interval_s)
            self._is_unresponsive = False
            self._became_unresponsive = trio.Event()
            interval_s = UNRESPONSIVE_INTERVAL_S
            self.on_connected()
            await self._became_unresponsive.wait()

    @property
    def _request_timeout_s(self) -> float:
        return SERVING_TIMEOUT_S if self.is_serving_api() else TIMEOUT_S

    async def ping(self) -> bool:
        """Return whether Docker responds now, even if the circuit breaker is open."""
        try:
            await self.engine.call("GET", "version", deadline_s=self._request_timeout_s)
        except EnvironmentFailure as exc:
            self._has_ping_timed_out = isinstance(exc, RequestTimeout)
            return False
        self._has_ping_timed_out = False
        return True

    async def ping_if_unresponsive(self) -> None:
        """Close the circuit breaker if Docker responds now. The next poll can be two seconds away."""
        if self._is_unresponsive and await self.ping():
            self._is_unresponsive = False

    async def wait_until_responsive(self) -> None:
        """Wait until Docker responds."""
        while self._is_unresponsive:  # noqa: ASYNC110 - there is no event for the start of Docker
            await trio.sleep(UNRESPONSIVE_INTERVAL_S)

    async def request_if_responsive(
        self, method: str, *segments: str, query: Mapping[str, str | list[str]] | None = None
    ) -> object | None:
        """Return Docker's response; None if Docker is unresponsive.

        Raise `EnvironmentFailure` for an error response.
        """
        if self._is_unresponsive:
            return None
        with trio.move_on_after(self._request_timeout_s):
            try:
                return await self.engine.call(method, *segments, query=query)
            except EnvironmentFailure as exc:
                failure = exc
            if await self.ping():
                raise failure
        self._is_unresponsive = True
        self._became_unresponsive.set()
        return None

    async def list_networks(self) -> list[DockerNetworkInfo] | None:
        """Return the networks that use the weave driver; None if Docker is unresponsive."""
        listed = await self.request_if_responsive(
            "GET", "networks", query={"filters": json.dumps({"driver": list(NAMES)})}
        )
        with translate_parse_errors("networks"):
            return None if not isinstance(listed, list) else [parse_network_info(entry) for entry in listed]

    async def inspect_network(self, network_id: str) -> DockerNetworkInfo | None:
        """Return one network; None if Docker is unresponsive."""
        await self.ping_if_unresponsive()
        description = await self.request_if_responsive("GET", "networks", network_id)
        with translate_parse_errors("networks"):
            return parse_network_info(description) if isinstance(description, dict) else None

    async def list_address_pools(self) -> Sequence[DefaultAddressPool]:
        """Return Docker's default address pools; empty if Docker is unresponsive."""
        info = await self._read_info()
        if info is None:
            return ()
        with translate_parse_errors("its address pools"):
            configured = [_parse_address_pool(pool) for pool in info.get("DefaultAddressPools") or ()]
        return (*(configured or DEFAULT_POOLS), UNIQUE_LOCAL)

    async def list_requested_gateways(self, network_id: str) -> Mapping[str, str]:
        """Return the subnets that the user has set, each with the user's gateway or ""; raise `EnvironmentFailure`."""
        return read_requested_gateways(await self._find_data_root(), network_id)

    async def has_exited_by_itself(self, container_id: str) -> bool:
        """Return whether a container has exited without `docker stop` or `docker kill`; raise `EnvironmentFailure`.

        The API does not say so, and a server may answer SIGTERM with any exit code.
        """
        path = await self._find_data_root() / "containers" / container_id / "config.v2.json"
        try:
            return json.loads(read_file(path, MAX_CONFIG_BYTES))["HasBeenManuallyStopped"] is False
        except (OSError, ValueError, LookupError, TypeError, RecursionError) as exc:
            reason = exc.strerror if isinstance(exc, OSError) else repr(exc)
            raise EnvironmentFailure(f"cannot read in {self._data_root} whether it has crashed: {reason}") from exc

    async def find_forbidden_data_root(self) -> str:
        """Return Docker's data directory if the router lacks the permission to read it; otherwise an empty string."""
        try:
            (await self._find_data_root() / "containers").stat()
        except OSError as exc:  # each reader reports the other errors
            return self._data_root if isinstance(exc, PermissionError) else ""
        return ""

    async def _find_data_root(self) -> Path:
        if not self._data_root:  # the query is slow, and `list_address_pools` has usually just sent it
            await self._read_info()
        return self.locate(self._data_root)

    def locate(self, path: str) -> Path:
        """Return where the router finds a path of dockerd's mount namespace."""
        return Path(f"/proc/{self.engine.daemon_pid}/root{path}")

    async def _read_info(self) -> Mapping[str, Any] | None:
        info = await self.request_if_responsive("GET", "info")
        if not isinstance(info, dict):
            return None
        self._data_root = str(info.get("DockerRootDir", ""))
        return info

    async def find_joining_container(self, network: str, endpoint: str) -> JoiningContainer | None:
        """Return the container that Docker is connecting to a network; None if Docker is unresponsive.

        Unlike other queries, this query pings Docker even while Docker is marked as unresponsive, because that mark can
        be up to two seconds out of date.
        """
        if self.is_serving_api() or await self.ping():
            with trio.move_on_after(SERVING_TIMEOUT_S), suppress(EnvironmentFailure):
                joining = await self.engine.find_container_by_endpoint(network, endpoint)
                self.on_joining(joining, network)
                return joining
        return None


def parse_network_info(description: Mapping[str, Any]) -> DockerNetworkInfo:
    """Parse Docker's description of a network."""
    addresses = description.get("IPAM") or {}
    enabled = {4: description.get("EnableIPv4", True), 6: description.get("EnableIPv6", False)}
    return DockerNetworkInfo(
        network_id=str(description.get("Id", "")),
        name=str(description.get("Name", "")),
        is_internal=bool(description.get("Internal")),
        is_from_compose="com.docker.compose.network" in (description.get("Labels") or {}),
        ipam_driver=str(addresses.get("Driver", "")),
        options=description.get("Options") or {},
        ipam_pools=addresses.get("Config") or (),
        ip_versions=frozenset(version for version, on in enabled.items() if on),
        raw_json=description,
    )


def _parse_address_pool(pool: Mapping[str, Any]) -> DefaultAddressPool:
    """Parse a pool. Docker ignores the host bits of its base, and lists them before version 27."""
    return DefaultAddressPool(parse_ip_interface(str(pool["Base"])).network, int(pool["Size"]))
