"""Start and stop the processes and namespaces of a test cluster."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from tests.programs import MACHINE_PATH
from tests.testbed.kubernetes import components
from tests.testbed.kubernetes.config import SUBNET, SUBNET6, ClusterConfig
from tests.testbed.kubernetes.install import images_directory
from tests.testbed.kubernetes.pki import write_pki
from weave.lab import kernel

POLL_S = 0.3
COMMAND_DEADLINE_S = 120.0
START_DEADLINE_S = 180.0
STOP_DEADLINE_S = 60.0
CGROUPS = Path("/sys/fs/cgroup")
NODE_INIT = Path(__file__).with_name("node-init.sh")
NODE_NAMESPACES = ("--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--propagation=private")


class KubernetesError(Exception):
    """A command failed in the cluster, or a condition was not met in time."""


def wait_for[Value](
    poll: Callable[[], Value], holds: Callable[[Value], object], otherwise: str, deadline_s: float
) -> Value:
    """Poll until a condition is true and return the last value; errors while polling are tolerated."""
    ends = time.monotonic() + deadline_s
    last: object = None
    while True:
        try:
            value = poll()
            if holds(value):
                return value
            last = value
        except (KubernetesError, subprocess.TimeoutExpired, AssertionError) as exc:
            last = exc
        if time.monotonic() > ends:
            raise KubernetesError(f"{otherwise} within {deadline_s:g} s; last seen: {str(last)[-1500:]}")
        time.sleep(POLL_S)


class BareCluster:
    """The control plane and the nodes. All state is on disk, so a later process can use or remove the cluster."""

    def __init__(self, config: ClusterConfig) -> None:
        self.config = config
        self.environment = {**os.environ, "PATH": f"{config.programs}:/usr/sbin:/usr/bin:/sbin:/bin:{MACHINE_PATH}"}
        self.children: list[subprocess.Popen[bytes]] = []

    def up(self) -> None:
        """Start the control plane and the nodes. The nodes are NotReady, because there is no pod network."""
        config = self.config
        for directory in ("log", "pids"):
            (config.state / directory).mkdir(parents=True)
        write_pki(config)
        self._add_node_network()
        etcd, api_server, *controllers = components.control_plane(config)
        self.start(etcd)
        self.start(api_server)
        self.wait_for_api_server()
        self.kubectl(
            "create", "clusterrolebinding", "proxy", "--clusterrole=system:node-proxier", "--user=system:kube-proxy"
        )
        for name in controllers:
            self.start(name)
        for node in config.nodes:
            self._write_disk(node)
            self.boot(node)
        wait_for(
            lambda: self.kubectl("get", "nodes", "--output=jsonpath={.items[*].spec.podCIDR}").split(),
            lambda ranges: len(ranges) == len(config.nodes),
            "not all nodes have registered",
            START_DEADLINE_S,
        )

    def down(self) -> None:
        """Remove the cluster, including one that a crashed test run has left."""
        for netns in kernel.namespaces(f"{self.config.name}-"):
            self._remove_namespace(netns)
        if (kernel.NETNS_DIR / self.config.name).exists():
            self._remove_namespace(self.config.name)
        while self.children:
            self.children.pop().wait(STOP_DEADLINE_S)
        wait_for(lambda: _remove_cgroups(self.config.name), bool, "cgroups are still in use", STOP_DEADLINE_S)
        shutil.rmtree(self.config.state, ignore_errors=True)

    def run(self, command: Sequence[str], deadline_s: float = COMMAND_DEADLINE_S, stdin: str | None = None) -> str:
        """Run a command with the cluster's programs on the PATH, and return its output."""
        process = subprocess.run(
            command, env=self.environment, input=stdin, capture_output=True, text=True, timeout=deadline_s, check=False
        )
        if process.returncode:
            output = (process.stderr or process.stdout).strip()
            raise KubernetesError(f"`{' '.join(command)[:300]}` ended with {process.returncode}: {output[-1500:]}")
        return process.stdout

    def kubectl_command(self) -> list[str]:
        """Return the command that runs kubectl as the administrator."""
        options = (f"--cache-dir={self.config.state}/cache", f"--kubeconfig={self.config.pki('admin.conf')}")
        return [*enter_netns(self.config.name), "kubectl", *options]

    def kubectl(self, *args: str, stdin: str | None = None, deadline_s: float = COMMAND_DEADLINE_S) -> str:
        """Run kubectl as the administrator."""
        return self.run([*self.kubectl_command(), *args], deadline_s, stdin)

    def enter_node(self, node: str) -> list[str]:
        """Return the prefix of a command that runs in all namespaces of a node."""
        pid = self._pid(node)
        return ["nsenter", f"--target={pid}", "-n", "-m", "-u", "-i", f"--pid=/proc/{pid}/ns/pid_for_children", "--"]

    def wait_for_api_server(self) -> None:
        wait_for(lambda: self.kubectl("get", "--raw", "/readyz"), bool, "the API server is not ready", START_DEADLINE_S)

    def start(self, component: str) -> None:
        """Start a component of the control plane."""
        self._spawn(component, [*enter_netns(self.config.name), *components.control_plane(self.config)[component]])

    def kill(self, name: str) -> None:
        """Kill a component of the control plane, or a node with all its processes."""
        with suppress(ProcessLookupError):
            os.kill(self._pid(name), signal.SIGKILL)

    def pause(self, component: str, *, paused: bool = True) -> None:
        """Suspend or resume a component of the control plane."""
        os.kill(self._pid(component), signal.SIGSTOP if paused else signal.SIGCONT)

    def boot(self, node: str) -> None:
        """Start a node from its disk."""
        config, netns = self.config, self.config.netns(node)
        kernel.add_namespace(netns)
        self._ip(config.name, f"link add {node} master br0 up type veth peer name eth0 netns {netns}")
        self._ip(netns, "link set eth0 up")
        self._add_addresses(netns, "eth0", config.node_ips(node))
        for gateway in self._gateways():
            self._ip(netns, f"route add default via {gateway}")
        _add_cgroups(config.name, node)
        args = (node, str(self.disk(node)), str(images_directory(config)), *components.kubelet_flags(config, node))
        self._spawn(node, [*enter_netns(netns), "unshare", *NODE_NAMESPACES, "bash", str(NODE_INIT), *args])

    def crash(self, node: str) -> None:
        """Cut the power of a node: its processes, devices, rules and cgroups are gone, and its disk stays.

        For each cgroup without a container, the kubelet of Kubernetes 1.34 would spend seconds before it registers the
        node, and it exits after half a minute ("Failed to initialize CSINode").
        """
        self.kill(node)
        self._ip(self.config.name, f"link delete {node}")
        self._remove_namespace(self.config.netns(node))
        wait_for(lambda: _remove_cgroups(f"{self.config.name}/{node}"), bool, "cgroups are in use", STOP_DEADLINE_S)

    def disk(self, node: str) -> Path:
        """Return the directory that holds a node's configuration, logs and state."""
        return self.config.state / "nodes" / node

    def log(self, component: str, lines: int) -> str:
        """Return the last lines of the log of a component of the control plane."""
        text = (self.config.state / "log" / f"{component}.log").read_text(errors="replace")
        return "\n".join(text.splitlines()[-lines:])

    def _gateways(self) -> tuple[str, ...]:
        return (f"{SUBNET}.1", f"{SUBNET6}1")[: len(self.config.pod_ranges)]

    def _add_node_network(self) -> None:
        netns = self.config.name
        kernel.add_namespace(netns)
        self._ip(netns, "link add br0 up type bridge")
        self._add_addresses(netns, "br0", self._gateways())

    def _add_addresses(self, netns: str, device: str, ips: Sequence[str]) -> None:
        """Add addresses to a device, and enable forwarding for their families."""
        for ip in ips:
            suffix, sysctl = ("/64 nodad", "ipv6.conf.all.forwarding") if ":" in ip else ("/24", "ipv4.ip_forward")
            self._ip(netns, f"address add dev {device} {ip}{suffix}")
            self.run([*enter_netns(netns), "sysctl", "-qw", f"net.{sysctl}=1"])

    def _write_disk(self, node: str) -> None:
        disk = self.disk(node)
        disk.mkdir(parents=True)
        (disk / "kubelet.json").write_text(json.dumps(components.kubelet_config(self.config, node)))
        (disk / "kube-proxy.json").write_text(json.dumps(components.proxy_config(self.config, node)))
        (disk / "hosts").write_text(f"127.0.0.1 localhost\n{self.config.node_ips(node)[0]} {node}\n")
        (disk / "resolv.conf").touch()

    def _ip(self, netns: str, command: str) -> None:
        self.run(["ip", "-netns", netns, *command.split()])

    def _pid(self, name: str) -> int:
        return int((self.config.state / "pids" / name).read_text())

    def _spawn(self, name: str, command: Sequence[str]) -> None:
        with (self.config.state / "log" / f"{name}.log").open("a") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment, start_new_session=True
            )
        self.children.append(process)
        (self.config.state / "pids" / name).write_text(str(process.pid))

    def _remove_namespace(self, netns: str) -> None:
        wait_for(lambda: _kill_all(netns), lambda pids: not pids, f"processes still run in {netns}", STOP_DEADLINE_S)
        kernel.delete_namespace(netns)


def enter_netns(netns: str) -> list[str]:
    """Return the prefix of a command that runs in a network namespace, with the caller's mounts."""
    return ["nsenter", f"--net={kernel.NETNS_DIR / netns}", "--"]


def _kill_all(netns: str) -> list[int]:
    pids = kernel.pids_in(netns)
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return pids


def _hierarchies() -> list[Path]:
    """Return the root of the cgroup v2 hierarchy, or of each cgroup v1 hierarchy."""
    return (
        [CGROUPS] if (CGROUPS / "cgroup.procs").exists() else [path.parent for path in CGROUPS.glob("*/cgroup.procs")]
    )


def _add_cgroups(cluster: str, node: str) -> None:
    for root in _hierarchies():
        for cgroup in (root / cluster, root / cluster / node):
            cgroup.mkdir(exist_ok=True)
            _inherit_resources(cgroup)


def _inherit_resources(cgroup: Path) -> None:
    """Give a new cgroup its parent's controllers (cgroup v2), or its parent's CPUs and memory nodes (cgroup v1)."""
    parent = cgroup.parent
    if (parent / "cgroup.controllers").exists():
        controllers = (parent / "cgroup.controllers").read_text().split()
        (parent / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in controllers))
    elif (parent / "cpuset.cpus").exists():
        for name in ("cpuset.cpus", "cpuset.mems"):
            (cgroup / name).write_text((parent / name).read_text())


def _remove_cgroups(path: str) -> bool:
    """Remove a cgroup and its children in all hierarchies; return whether none is left."""
    for root in _hierarchies():
        for directory, _, _ in os.walk(root / path, topdown=False):
            with suppress(OSError):  # still in use
                os.rmdir(directory)
    return not any((root / path).exists() for root in _hierarchies())
