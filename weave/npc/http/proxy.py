"""Run haproxy in a separate network namespace, and keep its maps up to date.

The namespace is attached to the bridge and has no address. haproxy is a transparent proxy: it accepts connections for
any address, and connects to the server from the client's address. If the proxy exits, its namespace disappears, and the
kernel drops the packets that would have been redirected to it.

The proxy outlives the policy controller, and enforces its last rules until the next controller process adopts it. The
proxy exits when its bridge port is deleted. The controller stops the proxy once it has no rules and no connections.
"""

import logging
import os
import random
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress, IPNetwork, ip_network
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.networks import most_specific_subnet
from weave.netlink.replies import NetworkDevice
from weave.nft.hooks import HTTP_PROXY
from weave.npc.endpoints import NetworkEndpoint
from weave.npc.http.config import CHROOT, CONFIGURATION, CONTROL, HOST_IPS, MAX_CONNECTIONS, render_configuration
from weave.npc.http.control import HaproxyRuntimeClient
from weave.npc.http.denial_log import DeniedRequest, UpstreamConnectFailure, read_log
from weave.npc.http.foreign_bridges import connect_foreign_bridges
from weave.npc.http.host import (
    delete_proxy_bridge_port,
    describe_haproxy_known_bugs,
    has_cap_sys_admin,
    list_devices,
    read_device,
    require_proxy_executables,
    require_redirect_support,
)
from weave.npc.http.maps import (
    HaproxyMaps,
    combine_maps,
    compile_haproxy_maps,
    format_map_rows,
    latest_map_generation,
    plan_map_updates,
    rows_by_map_name,
)
from weave.npc.http.namespace import DENIAL_LOG, FILES_DIRECTORY, PID, WATCHDOG_PID, start_proxy, wait_for_exit
from weave.npc.http.orphans import reset_denied_connections, reset_orphaned_connections
from weave.npc.http.sidecar import request_proxy_start
from weave.npc.policy.model import Direction, RemoteClusterEndpoint
from weave.npc.ruleset.model import PolicyRuleset, ProxyRedirects
from weave.npc.ruleset.requests import HttpRuleset
from weave.system.commands import first_line, run_program

log = logging.getLogger("weave.npc")

START_DEADLINE_S = 10.0
RETRY_S = 1.0
MAX_RETRY_S = 30.0
POLL_INTERVAL_S = 2.0
MAX_FORMER_SERVERS = 10_000
LOG_BYTES = 1 << 13
MACS = "macs"
"""The file that stores the MACs of the proxy and the bridge for the next controller process."""


def static_routes_and_neighbours(
    endpoints: Sequence[NetworkEndpoint], joined: Sequence[RemoteClusterEndpoint]
) -> frozenset[str]:
    """Return the static routes and neighbour entries through which the HTTP proxy reaches all endpoints.

    The proxy cannot use ARP, because other hosts have no forwarding entry for its MAC and could not reply. The
    endpoints of `joined` clusters are in no local subnet, so each of their addresses gets a host route.
    """
    remote = [(address, endpoint.mac) for endpoint in joined if endpoint.mac for address in endpoint.addresses]
    neighbours = [*((address, endpoint.mac) for endpoint in endpoints for address in endpoint.addresses), *remote]
    return frozenset(
        [
            *(f"route {network}" for endpoint in endpoints for network in endpoint.subnets),
            *(f"route {address}" for address, _ in remote),
            *(f"neigh {address} lladdr {mac} nud permanent" for address, mac in neighbours),
        ]
    )


def map_container_ips_to_host_ips(endpoints: Sequence[NetworkEndpoint]) -> dict[str, str]:
    """Map each local container IP to this host's IP in the same network, to which the router SNATs its clients."""
    host_ips: dict[IPNetwork | None, str] = {}
    for endpoint in endpoints:
        if endpoint.is_local and endpoint.is_host_interface:
            subnets = [*map(ip_network, endpoint.subnets)]
            for address in endpoint.addresses:
                host_ips.setdefault(most_specific_subnet(address, subnets), str(address))
    return {
        str(address): host_ips[subnet]
        for address in _list_local_ips(endpoints)
        if (subnet := most_specific_subnet(address, filter(None, host_ips))) is not None
    }


def map_servers_to_bridge_ports(
    plan: HttpRuleset, endpoints: Sequence[NetworkEndpoint], links: Sequence[NetworkDevice]
) -> dict[str, str]:
    """Map each local `IP . TCP port` with ingress HTTP rules to the name of its container's bridge port.

    The bridge port is looked up in `links` by its interface alias, which the router sets to `CONTAINER INTERFACE`. An
    IP whose bridge port is not in `links` is omitted.
    """
    by_alias = {link.alias: link.name for link in links}
    names = {
        address: name
        for endpoint in endpoints
        if endpoint.is_local
        if (name := by_alias.get(f"{endpoint.container} {endpoint.interface}"))
        for address in endpoint.addresses
    }
    return {f"{address} . {port}": names[address] for address, port in plan.ingress_rules if address in names}


def _links_to_ifindexes(links: Sequence[NetworkDevice]) -> dict[str, int]:
    return {link.name: link.index for link in links}


def _list_local_ips(endpoints: Sequence[NetworkEndpoint]) -> list[IPAddress]:
    return [
        address
        for endpoint in endpoints
        if endpoint.is_local and not endpoint.is_host_interface
        for address in endpoint.addresses
    ]


@dataclass(slots=True)
class HttpProxy:
    """Manages the HTTP proxy of this host."""

    directory: Path
    bridge: str
    on_state_changed: Callable[[], None]
    on_denial: Callable[[DeniedRequest], None]
    deployment_mode: str = "own"
    """`own`: the proxy is a child process. `apart`: the proxy runs in a `sidecar` container. `off`: no proxy runs."""
    _runtime_client: HaproxyRuntimeClient = field(init=False)
    error: str = ""
    """The reason why the proxy is down; empty if the proxy works or was never needed."""
    degraded_feature_warnings: list[str] = field(default_factory=list)
    """How the running proxy changes allowed traffic, because haproxy is old or the kernel lacks a feature."""
    is_privileged: bool = False
    """Whether the running proxy has kept the privileges of root."""
    _http_ruleset: HttpRuleset = field(default_factory=HttpRuleset)
    _has_no_http_rules: bool = False
    """Whether this host has no HTTP rules. False until the controller has compiled its first ruleset."""
    _was_stopped_as_idle: bool = False
    """Whether the controller has stopped the proxy because the proxy was unused."""
    _start_requested: trio.Event = field(default_factory=trio.Event)
    _first_start_finished: trio.Event = field(default_factory=trio.Event)
    """Set when the first attempt to start the proxy has succeeded or failed."""
    _proxy_mac: str = ""
    _is_ready: bool = False
    """The proxy is filtering requests."""
    _bridge_mac: str = ""
    """The MAC of the bridge."""
    _pid: int = 0
    """The proxy's pid and process group id; 0 if it is not running."""
    _child_process: trio.Process | None = None
    """The proxy, if this controller started it."""
    _bridge_port_ifindexes: Mapping[str, int] = field(default_factory=dict)
    _map_generation: int = 0
    _loaded_ruleset_and_maps: tuple[HttpRuleset | None, HaproxyMaps] | None = None
    """The plan and maps that the proxy has loaded. The plan is None for an adopted proxy."""
    _uncommitted_maps: HaproxyMaps | None = None
    """The maps of the loaded plan alone, while the proxy still combines them with previous generations."""
    _routes_and_neighbours: frozenset[str] = frozenset()
    """The routes and neighbours in the namespace of the proxy, as `ip` writes them."""
    _host_ip_by_container_ip: Mapping[str, str] | None = None
    """The contents of the map `HOST_IPS`; None if unknown."""
    _previously_proxied_servers: dict[str, None] = field(default_factory=dict)
    """The servers that have had HTTP rules since the proxy started, the most recent last."""
    _background_tasks_scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    _last_start_succeeded: bool = False
    """The last proxy process became ready before it exited."""
    _kill_reason: str = ""
    """The reason why the controller killed the proxy; empty if the proxy exited by itself."""

    def __post_init__(self) -> None:
        self._runtime_client = HaproxyRuntimeClient(self.directory / FILES_DIRECTORY)

    @property
    def closed_ports_error(self) -> str:
        """Return why ports with HTTP rules are blocked; empty if the proxy works, or if no such port is left."""
        return self.error if self._http_ruleset else ""

    def has_http_rules(self, pod_ip: IPAddress, port: int, *, is_ingress: bool) -> bool:
        """Return whether HTTP rules apply to a local pod's inbound or outbound connections to a TCP port."""
        rules = self._http_ruleset.ingress_rules if is_ingress else self._http_ruleset.egress_rules
        return (pod_ip, port) in rules

    async def run(self) -> None:
        """Start the proxy once an HTTP rule exists, and restart the proxy when it exits; never returns."""
        backoff_s = RETRY_S
        while True:
            await self._start_requested.wait()
            try:
                await self._run_until_idle_stop()
                continue
            except (EnvironmentFailure, OSError) as exc:
                if self.error != str(exc):
                    log.error(  # noqa: TRY400
                        "the HTTP proxy failed; ports with HTTP rules stay closed until it runs",
                        extra=fields(reason=exc),
                    )
                self.error = str(exc)
            backoff_s = RETRY_S if self._last_start_succeeded else min(2 * backoff_s, MAX_RETRY_S)
            self._first_start_finished.set()
            self.on_state_changed()
            await trio.sleep(backoff_s * random.uniform(0.5, 1))  # noqa: S311 - jitter

    async def load_rules(
        self,
        plan: HttpRuleset,
        endpoints: Sequence[NetworkEndpoint],
        joined: Sequence[RemoteClusterEndpoint] = (),
        foreign: Sequence[ForeignInterface] = (),
    ) -> ProxyRedirects | None:
        """Load the HTTP rules into haproxy; return the connections to redirect, or None if haproxy is down.

        The previous rules also stay in force until `commit_rules`.

        When the first HTTP rule appears, this method waits for haproxy to start. Without that wait, the kernel would
        block the rule's port until haproxy is running.
        """
        self._http_ruleset = plan
        self._has_no_http_rules = not plan
        if plan:
            self._start_requested.set()
            with trio.move_on_after(START_DEADLINE_S):
                await self._first_start_finished.wait()
        if not self._is_ready:
            return None
        sources = map_container_ips_to_host_ips(endpoints)
        try:
            await self._update_maps()
            if sources != self._host_ip_by_container_ip:
                await self._runtime_client.replace_map(HOST_IPS, tuple(sources.items()))
                self._host_ip_by_container_ip = sources
            await self._set_routes_and_neighbours(static_routes_and_neighbours(endpoints, joined))
            links = await self._list_non_proxy_bridge_ports()
            self._bridge_port_ifindexes = _links_to_ifindexes(links)
            foreign_redirects = await connect_foreign_bridges(foreign)
        except (EnvironmentFailure, OSError) as exc:
            self._restart_after_failed_update(exc)
            return None
        servers = {
            f"{address} . {port}": requests.unfiltered_client_ranges
            for (address, port), requests in plan.ingress_rules.items()
        }
        clients = {
            f"{address} . {port}": requests.proxied_server_ranges
            for (address, port), requests in plan.egress_rules.items()
        }
        return ProxyRedirects(
            self._proxy_mac,
            self._bridge_port_ifindexes,
            servers,
            self.bridge,
            clients,
            self._bridge_mac,
            tuple(sorted(set(map(str, _list_local_ips(endpoints))))),
            sources,
            plan.tls_ports,
            map_servers_to_bridge_ports(plan, endpoints, links),
            foreign_redirects,
        )

    async def commit_rules(self, enforced: PolicyRuleset) -> None:
        """Remove the previous HTTP rules. Call this only once the kernel has the new nftables rules, `enforced`."""
        maps = self._uncommitted_maps
        if maps is None or not self._is_ready:
            return
        self._reset_denied_connections(enforced)
        try:
            for name, rows in plan_map_updates(maps, is_combined=False):
                await self._runtime_client.replace_map(name, rows)
        except EnvironmentFailure as exc:
            self._restart_after_failed_update(exc)
            return
        self._loaded_ruleset_and_maps = self._http_ruleset, maps
        self._uncommitted_maps = None

    def _reset_denied_connections(self, enforced: PolicyRuleset) -> None:
        try:
            reset_denied_connections(self._read_watchdog_pid(), enforced)
        except (EnvironmentFailure, OSError) as exc:  # a restart would also close all allowed connections
            log.warning("cannot reset the proxied connections that the policies now deny", extra=fields(reason=exc))

    def _restart_after_failed_update(self, error: Exception) -> None:
        """Restart the proxy, whose rules may be half loaded; a new proxy loads all rules."""
        log.error("restarting the HTTP proxy", extra=fields(reason=error))
        self._is_ready = False
        self._kill_reason = str(error)
        self._background_tasks_scope.cancel()

    def find_denying_policies(self, denied: DeniedRequest) -> tuple[Direction, str]:
        """Return which rules denied an HTTP request: their direction (ingress or egress) and their policies' names."""
        server = self._http_ruleset.ingress_rules.get((denied.destination, denied.port))
        sender = self._http_ruleset.egress_rules.get((denied.source, denied.port))
        if sender is not None and (denied.is_egress or server is None):
            return Direction.EGRESS, sender.policy_names
        return Direction.INGRESS, "" if server is None else server.policy_names

    async def read_request_counts(self) -> Mapping[tuple[str, str], int]:
        """Return the request counts since the proxy started, by policy and verdict."""
        if not self._is_ready:
            return {}
        try:
            return await self._runtime_client.read_request_counts()
        except EnvironmentFailure:  # metrics must not fail
            return {}

    # The process

    async def _run_until_idle_stop(self) -> None:
        """Run the proxy until it is unused; raise `EnvironmentFailure` if it exits earlier."""
        self._last_start_succeeded = False
        self._was_stopped_as_idle = False
        if not self._pid:
            await self._start()
        async with trio.open_nursery() as nursery:
            self._background_tasks_scope = nursery.cancel_scope
            self._kill_reason = ""
            send_refused, receive_refused = trio.open_memory_channel[UpstreamConnectFailure](MAX_CONNECTIONS)
            for task in (
                partial(self._reset_orphaned_connections, receive_refused),
                partial(read_log, self.directory / DENIAL_LOG, self.on_denial, send_refused),
                self._watch_bridge_ports,
                self._stop_when_idle,
            ):
                nursery.start_soon(self._run_background_task, task)
            await wait_for_exit(self._pid)
            nursery.cancel_scope.cancel()
        # A controller shutdown cancels the task before this line, so the proxy keeps running.
        await self._kill()
        if not self._was_stopped_as_idle:
            raise EnvironmentFailure(
                self._kill_reason or f"the HTTP proxy exited: {self._read_last_log_line()}; restarting it"
            )
        await delete_proxy_bridge_port()  # closed sockets can keep the proxy's namespace alive for minutes
        await connect_foreign_bridges(())

    async def adopt_running_proxy(self) -> None:
        """Adopt the previous controller process's proxy. Kill that proxy if its configuration is outdated."""
        try:
            pid = int((self.directory / PID).read_text())
            if (
                await self._runtime_client.read_pid() != pid
            ):  # haproxy is not trusted to name the process that gets killed
                return
            self._pid = pid
            self._proxy_mac, self._bridge_mac = (self.directory / MACS).read_text().split()
            if (self._runtime_client.directory / CONFIGURATION).read_text() != self._render_configuration():
                await self._kill()
                return
            self._bridge_port_ifindexes = _links_to_ifindexes(await self._list_non_proxy_bridge_ports())
            maps = await self._runtime_client.read_maps()
        except EnvironmentFailure, OSError, ValueError:  # normally no proxy is running
            await self._kill()
            return
        self._loaded_ruleset_and_maps = (None, maps)
        self._map_generation = latest_map_generation(maps)
        self._is_ready = self._last_start_succeeded = True
        self._start_requested.set()
        self._first_start_finished.set()
        log.info("adopted the running HTTP proxy")

    async def _kill(self) -> None:
        """Kill the proxy if it is running."""
        self._is_ready = False
        self.degraded_feature_warnings = []
        self.is_privileged = False
        if self._pid:
            with suppress(ProcessLookupError, PermissionError):  # a new proxy also ends the old one, by its port
                os.killpg(self._pid, signal.SIGKILL)
            with trio.CancelScope(shield=True), trio.move_on_after(START_DEADLINE_S):
                await wait_for_exit(self._pid)
            if self._child_process is not None:
                self._child_process.poll()
        self._pid = 0
        self._child_process = None

    async def _start(self) -> None:
        if self.deployment_mode == "off":
            raise EnvironmentFailure(
                "the HTTP proxy is disabled (--http-proxy=off), so ports with HTTP rules stay "
                "closed; in the Helm chart, set httpRules.enabled=true"
            )
        await require_proxy_executables()
        bridge = await read_device(self.bridge)
        await require_redirect_support(self.bridge)
        self._proxy_mac = f"02:{os.urandom(5).hex(':')}"
        self._bridge_mac = bridge.mac
        self._write_config_and_maps()
        (self.directory / MACS).write_text(f"{self._proxy_mac} {self._bridge_mac}")
        arguments = self.bridge, self._proxy_mac, bridge.mtu, self._bridge_mac, self.directory
        if self.deployment_mode == "apart":
            self._pid = await request_proxy_start(*arguments)
            return
        self._child_process = await start_proxy(*arguments)
        self._pid = self._child_process.pid

    async def _run_background_task(self, task: Callable[[], Awaitable[None]]) -> None:
        """Run a background task of the HTTP proxy. If the task fails, haproxy is restarted."""
        try:
            await task()
        except (EnvironmentFailure, OSError) as exc:
            self._kill_reason = str(exc)
            self._background_tasks_scope.cancel()

    def _read_last_log_line(self) -> str:
        output = (self.directory / "haproxy.log").read_bytes()[-LOG_BYTES:].splitlines()
        errors = (line for line in output if not line.startswith((b"[NOTICE]", b"[WARNING]")))
        return first_line(next(errors, b"")) or "killed by a signal"

    def _write_config_and_maps(self) -> None:
        """Write haproxy's configuration and initial maps.

        The controller lacks CAP_CHOWN, so haproxy's directory is world-writable until haproxy has started. That is
        safe, because only root can enter the parent directory.
        """
        self._map_generation += 1
        self._previously_proxied_servers.clear()
        maps = compile_haproxy_maps(self._http_ruleset, self._map_generation)
        files = self._runtime_client.directory
        for directory, mode in ((self.directory, 0o700), (files, 0o777), (files / CHROOT, 0o555)):
            directory.mkdir(mode=mode, parents=True, exist_ok=True)
            directory.chmod(mode)
        texts = {
            f"{name}.map": format_map_rows(rows) for name, rows in {**rows_by_map_name(maps), HOST_IPS: ()}.items()
        }
        for name, text in {**texts, CONFIGURATION: self._render_configuration()}.items():
            (files / name).unlink(missing_ok=True)
            (files / name).write_text(text, encoding="ascii")
            (files / name).chmod(0o644)
        for path in (files / CONTROL, self.directory / DENIAL_LOG):
            path.unlink(missing_ok=True)
        os.mkfifo(self.directory / DENIAL_LOG, 0o600)
        self._loaded_ruleset_and_maps = (self._http_ruleset, maps)
        self._uncommitted_maps = None
        self._routes_and_neighbours = frozenset()
        self._host_ip_by_container_ip = {}

    def _render_configuration(self) -> str:
        return render_configuration(os.cpu_count() or 1, has_ipv6=Path("/proc/net/if_inet6").exists())

    async def _reset_orphaned_connections(
        self, refused_clients: trio.MemoryReceiveChannel[UpstreamConnectFailure]
    ) -> None:
        """Wait until haproxy is ready, then pass the closes of servers on to their clients."""
        await self._wait_until_ready()
        try:
            await reset_orphaned_connections(
                self._read_watchdog_pid(), lambda: self._host_ip_by_container_ip, refused_clients
            )
        except (EnvironmentFailure, OSError) as exc:  # a restart would close all connections, and repair nothing
            limitation = "clients do not notice when a server closes an idle connection"
            log.warning(limitation, extra=fields(reason=exc))
            self.degraded_feature_warnings.append(f"{limitation}: {exc}")

    def _read_watchdog_pid(self) -> int:
        return int((self.directory / WATCHDOG_PID).read_text())

    async def _wait_until_ready(self) -> None:
        """Wait until haproxy responds, then trigger the loading of the nftables redirect rules."""
        with trio.move_on_after(START_DEADLINE_S):
            while True:
                try:
                    self.degraded_feature_warnings = describe_haproxy_known_bugs(
                        await self._runtime_client.send("show version")
                    )
                    break
                except EnvironmentFailure:
                    await trio.sleep(0.02)
            self._runtime_client.directory.chmod(0o700)  # haproxy still has a file descriptor for the directory
            self.error = ""
            self._is_ready = True
            self._last_start_succeeded = True
            self._first_start_finished.set()
            log.info("the HTTP proxy is running")
            self.is_privileged = has_cap_sys_admin(self._pid)
            if self.is_privileged:
                log.warning(
                    "haproxy runs as root, because its container or service lacks the capabilities SETUID, "
                    "SETGID and SYS_CHROOT; apply the current manifests, and recreate the http-proxy pods"
                )
            self.on_state_changed()
            return
        raise EnvironmentFailure(f"the HTTP proxy does not respond: {self._read_last_log_line()}; restarting it")

    async def _watch_bridge_ports(self) -> None:
        """Trigger a rule update when the bridge's ports change.

        Raise `EnvironmentFailure` if the proxy's own port is missing, for example because the bridge was recreated.
        """
        while True:
            await trio.sleep(POLL_INTERVAL_S)
            if (
                self._is_ready
                and _links_to_ifindexes(await self._list_non_proxy_bridge_ports()) != self._bridge_port_ifindexes
            ):
                self.on_state_changed()

    async def _stop_when_idle(self) -> None:
        """Stop the proxy once the last HTTP rule is gone, and the last connection through the proxy has closed."""
        while True:
            await trio.sleep(POLL_INTERVAL_S)
            is_idle = self._is_ready and self._has_no_http_rules and not await self._runtime_client.count_connections()
            if is_idle and self._has_no_http_rules:  # a rule may have appeared during the query
                break
        log.info("stopping the HTTP proxy, because this host has no HTTP rules")
        self._is_ready = False
        self._was_stopped_as_idle = True
        self._start_requested = trio.Event()
        self._first_start_finished = trio.Event()
        self._background_tasks_scope.cancel()
        self.on_state_changed()

    async def _list_non_proxy_bridge_ports(self) -> list[NetworkDevice]:
        """Return the links of all bridge ports except the proxy's."""
        ports = {link.name: link for link in await list_devices(await read_device(self.bridge))}
        if ports.pop(HTTP_PROXY, None) is None:
            raise EnvironmentFailure(f"the HTTP proxy is no longer attached to the bridge {self.bridge}; restarting it")
        return list(ports.values())

    # The proxy's maps and routes

    async def _update_maps(self) -> None:
        assert self._loaded_ruleset_and_maps is not None
        plan, maps = self._loaded_ruleset_and_maps
        if plan != self._http_ruleset:
            self._map_generation += 1
            self._previously_proxied_servers |= dict.fromkeys(name for name, _ in maps.servers)
            while len(self._previously_proxied_servers) > MAX_FORMER_SERVERS:
                del self._previously_proxied_servers[next(iter(self._previously_proxied_servers))]
            desired = compile_haproxy_maps(
                self._http_ruleset, self._map_generation, tuple(self._previously_proxied_servers)
            )
            combined = combine_maps(maps, desired)
            for name, rows in plan_map_updates(combined, is_combined=True):
                await self._runtime_client.replace_map(name, rows)
            self._loaded_ruleset_and_maps = self._http_ruleset, combined
            self._uncommitted_maps = desired

    async def _set_routes_and_neighbours(self, desired: frozenset[str]) -> None:
        """Set routes and neighbours in the namespace of the proxy."""
        if desired == self._routes_and_neighbours:
            return
        removed = {entry.partition(" lladdr ")[0] for entry in self._routes_and_neighbours - desired} - {
            entry.partition(" lladdr ")[0] for entry in desired
        }
        lines = [
            *(f"{entry.replace(' ', ' delete ', 1)} dev eth0\n" for entry in sorted(removed)),
            *(
                f"{entry.replace(' ', ' replace ', 1)} dev eth0\n"
                for entry in sorted(desired - self._routes_and_neighbours)
            ),
        ]
        response = await run_program(
            ["nsenter", f"--net=/proc/{self._read_watchdog_pid()}/ns/net", "ip", "-batch", "-"],
            "".join(lines).encode(),
            None,
            "install util-linux and iproute2",
        )
        if response.returncode:
            raise EnvironmentFailure(f"cannot set routes of the HTTP proxy: {first_line(response.stderr)}")
        self._routes_and_neighbours = desired
