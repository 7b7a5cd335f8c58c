"""Run hosts in network namespaces on one machine, for `weave lab`, the demo and the integration tests.

    host h1 (namespace)            underlay (namespace)           host h2 (namespace)
    +--------------------+         +------------------+          +--------------------+
    | router, bridge,    |  eth0   |       br0        |   eth0   | router, bridge,    |
    | VXLAN, containers  |---------| 198.51.100.0/24  |----------| VXLAN, containers  |
    +--------------------+         +------------------+          +--------------------+

The hosts run real routers, each with its own state directory. Containers are network namespaces, attached with `weave
attach`. The name of each namespace contains the lab's name, so `down` finds the namespaces even after a crash.
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

from weave.api.client import Client
from weave.config.settings import strip_password_argument
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.install.environment import NO_PASSWORD_OPTION
from weave.install.founding import needs_default_password
from weave.lab import kernel
from weave.lab.names import (
    MAX_HOSTS,
    PREFIX,
    SWITCH,
    UNDERLAY,
    check_name,
    host_name,
    lab_of_netns,
    namespace,
    underlay_address,
    underlay_mac,
)
from weave.lab.programs import require_programs
from weave.lab.progress import progress_display
from weave.lab.state import (
    LabHost,
    LabProcess,
    LabState,
    lab_directory,
    list_labs,
    load,
    lock_state,
    make_directory,
    reserve_name,
    start_time,
)
from weave.lab.userns import UNPRIVILEGED, is_privileged
from weave.net.sleeve.io.tap import DEVICE, has_tap

ROUTER_READY_DEADLINE_S = 60.0
READY_EACH_S = 3.0
"""Additional timeout for each router that starts concurrently. One start takes two seconds of CPU time."""
MAX_KILL_PASSES = 3
"""A process outside a namespace, such as a test's probe loop, can start new processes in it for ever."""
PROCESS_END_DEADLINE_S = 20.0
"""As in `weave.service`: longer than the deadline of the router's own graceful shutdown."""
POLL_S = 0.02
ETC_NETNS = Path("/etc/netns")
"""Commands in the namespace NAME see the files in /etc/netns/NAME/ in place of /etc (ip-netns(8))."""

_children: dict[int, subprocess.Popen[bytes]] = {}
"""The routers that this process started. This process has to reap them when they exit."""


@dataclass(frozen=True, slots=True)
class HostStatus:
    """A host as `weave lab ls` shows it."""

    name: str
    address: str
    router: str
    containers: tuple[str, ...]


class Lab:
    """One lab. Each method is a command of `weave lab`."""

    def __init__(self, name: str = "lab") -> None:
        self.name = check_name("lab", name)

    @property
    def lab_command_prefix(self) -> str:
        """Return `weave lab`, with `--lab NAME` unless this is the default lab, for commands in messages."""
        return "weave lab" if self.name == "lab" else f"weave lab --lab {self.name}"

    # -- hosts --------------------------------------------------------------------------------------------------

    def up(self, count: int, *, options: Sequence[str] = ()) -> list[str]:
        """Add hosts until the lab has `count` hosts, and return the new hosts. Existing hosts do not change."""
        if not 1 <= count <= MAX_HOSTS:
            raise LocalError(f"invalid host count: a lab has from 1 to {MAX_HOSTS} hosts, not {count}")
        require_programs()
        if not is_privileged():
            raise LocalError(UNPRIVILEGED)
        before = set(load(self.name).hosts)
        try:
            return self._add_hosts(count, options)
        except BaseException:  # ctrl-c too
            self._roll_back_new_hosts(before)
            raise

    def _add_hosts(self, count: int, options: Sequence[str]) -> list[str]:
        with lock_state(self.name) as state:
            added = [host_name(number) for number in range(1, count + 1) if host_name(number) not in state.hosts]
            if options and not added and any(host.options != list(options) for host in state.hosts.values()):
                raise LocalError(
                    f"{count} hosts are up already, and router options apply only to new hosts; "
                    f"run `{self.lab_command_prefix} down` first"
                )
            switch = namespace(self.name, SWITCH)
            if switch not in kernel.namespaces(switch):
                kernel.add_underlay_switch(switch)
            kernel.raise_neighbour_limit(count)
            first_up = not state.hosts
            for name in added:
                self._add_host(state, name, int(name[1:]), list(options))
            for name in added:
                self._start_router(state, name, initial_peers=count if first_up else 0)
        with progress_display() as show:
            for ready, name in enumerate(added):
                show(f"{ready} of {len(added)} routers are ready")
                self._wait_ready(name, ROUTER_READY_DEADLINE_S + len(added) * READY_EACH_S)
        return added

    def start(self, host: str, *, options: Sequence[str] | None = None) -> None:
        """Start the router of a host again, with new options if `options` is given."""
        with lock_state(self.name) as state:
            entry = self._require_host(state, host)
            if options is not None:
                entry.options = list(options)
            self._start_router(state, host, initial_peers=0)
        self._wait_ready(host)

    def kill(self, host: str, number: int = signal.SIGKILL) -> None:
        """Send a signal to the router of a host, by default SIGKILL, and wait until the router has exited."""
        with lock_state(self.name) as state:
            router = self._require_host(state, host).router
            if router is None or not router.alive:
                raise LocalError(f"no router runs on {host}; `{self.lab_command_prefix} start {host}` starts it")
            _signal_and_wait(router, number)

    def reboot(self, host: str, *, start: bool = True) -> None:
        """Power-cycle a host: kill its processes, and remove its containers, kernel state and runtime files.

        The state directory and the logs are kept. The router starts again, unless `start` is false.
        """
        with lock_state(self.name) as state:
            entry = self._require_host(state, host)
            netns = namespace(self.name, host)
            owned = [name for name in kernel.namespaces(netns) if name.partition(".")[0] == netns]
            _kill_netns_processes(owned)
            kernel.unplug_host(namespace(self.name, SWITCH), host)
            _destroy_namespaces(owned)
            for path in (lab_directory(self.name) / host).iterdir():
                if path != self.state_dir(host) and path.suffix != ".log":
                    shutil.rmtree(path) if path.is_dir() else path.unlink()
            self._add_host(state, host, entry.number, entry.options)
            state.hosts[host].policy_dir = entry.policy_dir
        if start:
            self.start(host)

    def hosts(self) -> list[HostStatus]:
        """Return the hosts of the lab, in order."""
        state = load(self.name)
        return [
            HostStatus(
                name,
                str(underlay_address(host.number)),
                f"running (pid {host.router.pid})" if host.router and host.router.alive else "stopped",
                tuple(host.containers),
            )
            for name, host in sorted(state.hosts.items(), key=lambda entry: entry[1].number)
        ]

    # -- containers and commands --------------------------------------------------------------------------------

    def run(self, host: str, name: str, *, arguments: Sequence[str] = ()) -> list[str]:
        """Create a namespace as a container on a host, attach it with `weave attach`, and return its addresses."""
        check_name("container", name)
        with lock_state(self.name) as state:
            entry = self._require_host(state, host)
            if any(name in other.containers for other in state.hosts.values()):
                raise LocalError(f"a container named {name} is in this lab already; choose another name")
            netns = namespace(self.name, host, name)
            kernel.add_namespace(netns)
            try:
                report = self.report(host)
                self._write_resolv_conf(netns, report)
                own_name = ["--fqdn", f"{name}.{_dns_domain(report)}"] if report.get("DNS") else []
                done = self.weave(host, "attach", *arguments, *own_name, netns)
            except WeaveError:
                kernel.delete_namespace(netns)
                shutil.rmtree(ETC_NETNS / netns, ignore_errors=True)
                raise
            entry.containers.append(name)
            self._write_resolv_conf(netns, self.report(host))
            return done.split()

    def remove(self, name: str) -> None:
        """Detach a container, and remove its processes and namespace.

        If the host's router is stopped, the detach is skipped, and the router cleans up at its next start.
        """
        with lock_state(self.name) as state:
            host, netns = self._find_container(state, name)
            router = state.hosts[host].router
            if router is not None and router.alive:
                self.weave(host, "detach", netns)
            _destroy_namespaces([netns])
            state.hosts[host].containers.remove(name)

    def command(self, place: str, words: Sequence[str]) -> tuple[list[str], dict[str, str]]:
        """Return the argv and environment that run the command `words` on the lab host or container `place`."""
        state = load(self.name)
        if place in state.hosts:
            host = place
            netns = namespace(self.name, place)
        elif place == SWITCH:
            host = SWITCH
            netns = namespace(self.name, SWITCH)
        else:
            host, netns = self._find_container(state, place)
        return kernel.inside(netns, *words), {
            **os.environ,
            # without any of these variables, `weave reset` in the lab would reset this machine's own router
            "WEAVE_SOCKET": str(self.socket(host)),
            "WEAVE_STATE_DIR": str(self.state_dir(host)),
            "WEAVE_NPC_SOCKET": str(self.npc_socket(host)),
            "PATH": f"{Path(sys.executable).parent}:{os.environ.get('PATH', '')}",
        }

    def execute(self, place: str, *words: str, timeout: float = 30.0) -> subprocess.CompletedProcess[str]:
        """Run a command on a host or in a container, and return the result."""
        command, environment = self.command(place, words)
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=timeout, check=False)

    def weave(self, host: str, *words: str) -> str:
        """Run a weave command on a host and return its output; raise `EnvironmentFailure` if the command fails."""
        done = self.execute(host, sys.executable, "-m", "weave", *words, timeout=60.0)
        if done.returncode:
            lines = done.stderr.strip().splitlines() or [f"exit status {done.returncode}"]
            raise EnvironmentFailure(f"`weave {words[0]}` on {host}: {lines[-1].removeprefix('weave: ')}")
        return done.stdout

    def client(self, host: str) -> Client:
        """Return a client of the control API of a host's router."""
        return Client(str(self.socket(host)))

    def report(self, host: str) -> dict[str, Any]:
        """Return the report of a host's router."""
        seen = self.client(host).request_json("GET", "report")
        if not isinstance(seen, dict):
            raise EnvironmentFailure(f"the router of {host} sent an invalid status report")
        return seen

    def socket(self, host: str) -> Path:
        """Return the path of the control socket of a host's router."""
        return lab_directory(self.name) / host / "weave.sock"

    def npc_socket(self, host: str) -> Path:
        """Return the path of the socket of a host's policy controller."""
        return lab_directory(self.name) / host / "npc.sock"

    def state_dir(self, host: str) -> Path:
        """Return the state directory of a host's router."""
        return lab_directory(self.name) / host / "state"

    def log_file(self, host: str) -> Path:
        """Return the path of the log file of a host's router."""
        return lab_directory(self.name) / host / "router.log"

    # -- the underlay -------------------------------------------------------------------------------------------

    def cut(self, a: str, b: str) -> None:
        """Drop all packets between two hosts."""
        with lock_state(self.name) as state:
            for host in (a, b):
                self._require_host(state, host)
            pair = (min(a, b), max(a, b))
            if a == b:
                raise LocalError("cannot partition a host from itself; specify two different hosts")
            if pair not in state.cuts:
                state.cuts.append(pair)
            self._apply_partitions(state)

    def heal(self) -> None:
        """Restore connectivity between all hosts by removing the drop rules that `cut` added."""
        with lock_state(self.name) as state:
            state.cuts.clear()
            self._apply_partitions(state)

    # -- teardown -----------------------------------------------------------------------------------------------

    def down(self) -> int:
        """Remove the lab, even if it is incomplete; return the number of removed namespaces."""
        prefix = f"{PREFIX}{self.name}-"
        namespaces = [netns for netns in kernel.namespaces(prefix) if lab_of_netns(netns) == self.name]
        _destroy_namespaces(namespaces)
        for leftover in ETC_NETNS.glob(f"{prefix}*"):
            if lab_of_netns(leftover.name) == self.name:
                shutil.rmtree(leftover, ignore_errors=True)
        shutil.rmtree(lab_directory(self.name), ignore_errors=True)
        for parent in (ETC_NETNS, lab_directory(self.name).parent):
            with suppress(OSError):  # another lab may use the directory, or remove it at this moment
                parent.rmdir()
        return len(namespaces)

    def _roll_back_new_hosts(self, kept: set[str]) -> None:
        """Roll back a failed `up`: remove the new hosts, or the whole lab if all hosts are new."""
        if not kept:
            self.down()
            return
        with lock_state(self.name) as state:
            for name in sorted(set(state.hosts) - kept):
                host = state.hosts.pop(name)
                if host.router is not None and host.router.alive:
                    _signal_and_wait(host.router, signal.SIGKILL)
                kernel.delete_namespace(namespace(self.name, name))
                shutil.rmtree(lab_directory(self.name) / name, ignore_errors=True)

    # -- helpers ------------------------------------------------------------------------------------------------

    def _add_host(self, state: LabState, name: str, number: int, options: list[str]) -> None:
        netns = namespace(self.name, name)
        kernel.add_namespace(netns)
        kernel.plug(
            namespace(self.name, SWITCH),
            netns,
            port=name,
            mac=underlay_mac(number),
            address=f"{underlay_address(number)}/{UNDERLAY.prefixlen}",
        )
        (lab_directory(self.name) / name).mkdir(mode=0o700, exist_ok=True)
        state.hosts[name] = LabHost(number, options)

    def _start_router(self, state: LabState, name: str, *, initial_peers: int) -> None:
        """Start a host's router. `initial_peers` is the peer count for the first IPAM consensus; 0 for the default."""
        host = state.hosts[name]
        if host.router is not None and host.router.alive:
            raise LocalError(f"the router of {name} is already running (pid {host.router.pid})")
        others = [str(underlay_address(other.number)) for other in state.peers_of(name)]
        options, secret = strip_password_argument(host.options)
        arguments = [
            "--nickname",
            name,
            "--state-dir",
            str(self.state_dir(name)),
            "--docker=off",
            "--socket",
            str(self.socket(name)),
            *options,
            *others,
        ]
        if initial_peers and not any(option.startswith("--ipalloc-init") for option in host.options):
            arguments.append(f"--ipalloc-init=consensus={initial_peers}")
        environment = {**os.environ, **({} if secret is None else {"WEAVE_PASSWORD": secret})}
        if needs_default_password(arguments, environment):  # only the lab can reach its underlay
            arguments.insert(0, NO_PASSWORD_OPTION)
        with self.log_file(name).open("ab") as output:
            pid = self._spawn_router(namespace(self.name, name), arguments, environment, output)
        started = start_time(pid)
        if started is None:
            raise EnvironmentFailure(f"the router of {name} exited immediately; see {self.log_file(name)}")
        host.router = LabProcess(pid, started)
        state.hosts[name] = host

    def _spawn_router(
        self, netns: str, arguments: Sequence[str], environment: Mapping[str, str], log: IO[bytes]
    ) -> int:
        """Start a router process in a network namespace, and return its PID."""
        child = subprocess.Popen(
            kernel.inside(netns, sys.executable, "-m", "weave.router", *arguments),
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        for pid in list(_children):
            _reap(pid)
        _children[child.pid] = child
        return child.pid

    def _wait_ready(self, name: str, deadline_s: float = ROUTER_READY_DEADLINE_S) -> None:
        router = load(self.name).hosts[name].router
        assert router is not None, "only started hosts are waited for"
        deadline = time.monotonic() + deadline_s
        while time.monotonic() < deadline:
            if not router.alive:
                raise EnvironmentFailure(f"the router of {name} exited: {self._last_log_line(name)}")
            try:
                if self.report(name).get("Ready"):
                    return
            except WeaveError:
                pass
            time.sleep(POLL_S)
        raise EnvironmentFailure(
            f"the router of {name} was not ready in {deadline_s:g} s; its log ends with: {self._last_log_line(name)}"
        )

    def _last_log_line(self, name: str) -> str:
        """Return the last line of a router's log, for an error message."""
        lines = self.log_file(name).read_text(errors="replace").strip().splitlines()
        return lines[-1] if lines else "(the log is empty)"

    def _write_resolv_conf(self, netns: str, report: dict[str, object]) -> None:
        """Write a container's resolv.conf so that it uses weave DNS, as a container runtime would."""
        dns = report.get("DNS")
        if not isinstance(dns, dict):
            return
        make_directory(ETC_NETNS / netns)
        server = str(dns.get("Address") or "").rpartition(":")[0].strip("[]")
        lines = [f"search {_dns_domain(report)}", "options ndots:1 timeout:2 attempts:2"]
        (ETC_NETNS / netns / "resolv.conf").write_text(
            "".join(f"{line}\n" for line in ([f"nameserver {server}"] if server else []) + lines)
        )

    def _apply_partitions(self, state: LabState) -> None:
        macs = [(underlay_mac(state.hosts[a].number), underlay_mac(state.hosts[b].number)) for a, b in state.cuts]
        kernel.set_partitions(namespace(self.name, SWITCH), macs)

    def _require_host(self, state: LabState, name: str) -> LabHost:
        if name not in state.hosts:
            known = ", ".join(sorted(state.hosts)) or f"none; `{self.lab_command_prefix} up 3` creates three"
            raise LocalError(f"there is no host {name} in lab {self.name} (hosts: {known})")
        return state.hosts[name]

    def _find_container(self, state: LabState, name: str) -> tuple[str, str]:
        for host, entry in state.hosts.items():
            if name in entry.containers:
                return host, namespace(self.name, host, name)
        raise LocalError(
            f"there is no host or container {name} in lab {self.name}; `{self.lab_command_prefix} ls` lists them"
        )


@contextmanager
def temporary_lab(name: str) -> Iterator[Lab]:
    """Create a lab for the duration of the `with` block.

    If another temporary lab is still using `name`, use name-2, name-3 and so on. Anything that an earlier lab left
    behind under the chosen name is removed first.
    """
    with reserve_name(name) as word:
        lab = Lab(word)
        lab.down()
        try:
            yield lab
        finally:
            lab.down()


def all_labs() -> list[str]:
    """Return the names of all labs, including crashed labs that have left only namespaces."""
    names = map(lab_of_netns, kernel.namespaces(PREFIX))
    return sorted({lab for lab in names if lab is not None} | set(list_labs()))


def encryption_warning(options: Sequence[str]) -> str:
    """Return a warning if the router options require encryption but TAP devices are unavailable; otherwise ""."""
    names = {option.partition("=")[0] for option in options}
    if not names & {"--password", "--password-file"} or "--trusted-subnets" in names or has_tap():
        return ""
    return (
        f"{DEVICE} is not accessible, so containers on different hosts can reach each other only if the kernel has "
        f"WireGuard or IPsec; to use plain VXLAN instead, create the lab with --trusted-subnets {UNDERLAY}"
    )


def _dns_domain(report: dict[str, object]) -> str:
    dns = report.get("DNS")
    return str(dns.get("Domain", "weave.local.")).rstrip(".") if isinstance(dns, dict) else "weave.local"


def _kill_netns_processes(namespaces: Sequence[str]) -> None:
    """Kill the processes in network namespaces, including a `weave-npc` that a router restarts in the meantime."""
    for netns in namespaces:
        for _ in range(MAX_KILL_PASSES):
            pids = [pid for pid in kernel.pids_in(netns) if pid != os.getpid()]
            if not pids:
                break
            for pid in pids:
                if (started := start_time(pid)) is not None:
                    _signal_and_wait(LabProcess(pid, started), signal.SIGKILL)


def _destroy_namespaces(namespaces: Sequence[str]) -> None:
    """Kill the processes in network namespaces, then delete the namespaces and their /etc files."""
    _kill_netns_processes(namespaces)
    for netns in namespaces:
        kernel.delete_namespace(netns)
        shutil.rmtree(ETC_NETNS / netns, ignore_errors=True)


def _signal_and_wait(process: LabProcess, number: int) -> None:
    """Send a signal to a process and wait until it has exited; raise `EnvironmentFailure` on timeout."""
    try:
        os.kill(process.pid, number)
    except ProcessLookupError:
        return
    deadline = time.monotonic() + PROCESS_END_DEADLINE_S
    while not process.has_exited and time.monotonic() < deadline:
        _reap(process.pid)
        time.sleep(POLL_S)
    _reap(process.pid)
    if process.alive:
        raise EnvironmentFailure(f"process {process.pid} did not exit within {PROCESS_END_DEADLINE_S:g} s")


def _reap(pid: int) -> None:
    """Reap a child process that has exited. Do nothing if an earlier `weave lab` command started the process."""
    child = _children.get(pid)
    if child is not None and child.poll() is not None:
        del _children[pid]
