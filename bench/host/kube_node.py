"""The memory of an idle Kubernetes node: the router, the agent and `weave-npc`.

The three programs run as in the DaemonSet, with a service account, in the network namespace of a lab host. The API
server is the fake of the unit tests; it has one node and no pods. The bench knows the programs only by their command
lines, so it also measures the programs of another commit.
"""

import argparse
import os
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import outcome
import trio

from bench.framework.harness import REPOSITORY, CannotMeasure, need_root, run, scratch
from bench.framework.report import AT_MOST, NO_GOAL, Result, Row, Verdict
from bench.testbed import handmade
from bench.testbed.processes import READY_DEADLINE_S, Usage, end_process, usage
from bench.testbed.watching import last_line, wait
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import SWITCH, namespace, underlay_address
from weave.net.host.namespace import run_in_netns

NAME = "kube-node"
MEASURED = "resident memory of the router, the agent and weave-npc on an idle Kubernetes node"
GOAL = "none"
PUBLISHES_ROWS = True
HAS_PYTHON_OPTION = True

LAB = "benchnode"
NODE = "node1"
TMPFS = "/dev/shm"
API_SERVER_NAME = "localhost"
EMPTY_LISTS = (
    "/api/v1/pods",
    "/api/v1/namespaces",
    "/api/v1/services",
    "/apis/discovery.k8s.io/v1/endpointslices",
    "/apis/networking.k8s.io/v1/networkpolicies",
)
BIND_RUN = 'mount --bind "$0" /run && exec "$@"'
"""Gives the programs a private `/run`, for their sockets and the service account."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--python", default=sys.executable, help="the interpreter whose installation of weave runs")
    parser.add_argument("--idle", type=float, default=35.0, help="seconds between readiness and the measurement")


@dataclass(frozen=True, slots=True)
class Node:
    """A Kubernetes node on which pods can start."""

    pids: Mapping[str, int]
    """The process of each container of the DaemonSet."""
    control_socket: Path


def measure(args: argparse.Namespace) -> Result:
    """Start a node, wait until pods could start, and read the memory usage after the idle time."""

    def read_idle_usage(node: Node) -> dict[str, Usage]:
        time.sleep(args.idle)
        return {name: usage(pid) for name, pid in node.pids.items()}

    need_root()
    usages = observe_node(LAB, args.python, read_idle_usage)
    rows = [
        Row(f"resident memory: {name}", used.rss_mib, "MiB", note=f"PSS {used.own_mib:.3g} MiB")
        for name, used in usages.items()
    ]
    return Result(
        NAME,
        rows,
        [
            Verdict(
                "memory",
                sum(row.value for row in rows),
                NO_GOAL,
                AT_MOST,
                "MiB",
                what="resident memory of a Kubernetes node: router, agent and `weave-npc`",
            )
        ],
    )


def observe_node[T](lab_name: str, python: str, observe: Callable[[Node], T]) -> T:
    """Start a node, and call `observe` once pods could start. As on a real node, only `/run` is not on a disk."""
    with temporary_lab(lab_name) as lab, scratch(lab_name) as directory, scratch(lab_name, TMPFS) as run_directory:
        (directory / "run").symlink_to(run_directory)
        kernel.add_underlay_switch(namespace(lab.name, SWITCH))
        host = handmade.bare_host(lab.name, handmade.FIRST_NUMBER)
        tls = _create_service_account(directory)
        with _listen(host) as listener, ExitStack() as stack:
            environment = _pod_environment(directory, listener.getsockname()[1])
            processes = {
                name: stack.enter_context(_run_program(host, directory, name, [python, *argv], environment))
                for name, argv in _program_arguments(directory).items()
            }
            return trio.run(_serve_api_during, listener, tls, partial(_observe_ready, directory, processes, observe))


def _observe_ready[T](
    directory: Path, processes: Mapping[str, subprocess.Popen[str]], observe: Callable[[Node], T]
) -> T:
    def is_ready() -> bool:
        is_running = all(process.poll() is None for process in processes.values())
        return is_running and (directory / "run/weave/agent-ready").exists()

    try:
        wait(is_ready, "the node is not ready", READY_DEADLINE_S)
        pids = {name: process.pid for name, process in processes.items()}
        observation = observe(Node(pids, directory / "run/weave/weave.sock"))
        if not is_ready():
            raise CannotMeasure("the node is no longer ready")  # noqa: TRY301 - gets the logs too
    except CannotMeasure as exc:
        logs = "; ".join(f"{name}: {last_line(directory / f'{name}.log')}" for name in processes)
        raise CannotMeasure(f"{exc}; {logs}") from exc
    return observation


def _create_service_account(directory: Path) -> ssl.SSLContext:
    """Write the token and the CA certificate that a pod has; return the API server's TLS context."""
    from tests.unit.kube.certificates import certificate

    pem, key, _, _ = certificate(API_SERVER_NAME)
    account = directory / "run/secrets/kubernetes.io/serviceaccount"
    account.mkdir(parents=True)
    (account / "ca.crt").write_text(pem)
    (account / "token").write_text("bench")
    (directory / "server.pem").write_text(pem + key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    return context


def _listen(host: str) -> socket.socket:
    with (kernel.NETNS_DIR / host).open("rb") as netns:
        return run_in_netns(netns.fileno(), lambda: socket.create_server(("127.0.0.1", 0)))


def _pod_environment(directory: Path, api_port: int) -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "NODE_NAME": NODE,
        "KUBERNETES_SERVICE_HOST": API_SERVER_NAME,
        "KUBERNETES_SERVICE_PORT": str(api_port),
        "WEAVE_STATE_DIR": str(directory / "state"),
    }


def _program_arguments(directory: Path) -> dict[str, list[str]]:
    """Return the interpreter's arguments for each container of the DaemonSet."""
    kube, npc = (["-P", "-c", f"import weave.programs; weave.programs.{name}()"] for name in ("kube", "npc"))
    cni = [
        f"--cni-source={REPOSITORY / 'weave/cni/weave-net'}",
        f"--cni-bin={directory / 'cni-bin'}",
        f"--cni-conf={directory / 'cni-conf'}",
    ]
    return {
        "router": [*kube, "router", *cni],
        "agent": [*kube, "agent", *cni],
        "weave-npc": [*npc, "--http-proxy=apart", "--metrics-addr=127.0.0.1:6781"],
    }


@contextmanager
def _run_program(
    host: str, directory: Path, name: str, argv: Sequence[str], environment: Mapping[str, str]
) -> Iterator[subprocess.Popen[str]]:
    command = kernel.inside(host, "sh", "-c", BIND_RUN, str(directory / "run"), *argv)
    with (directory / f"{name}.log").open("w") as log:
        process = subprocess.Popen(command, env=environment, stdout=log, stderr=log, text=True)
    try:
        yield process
    finally:
        end_process(process)


async def _serve_api_during[T](listener: socket.socket, tls: ssl.SSLContext, work: Callable[[], T]) -> T:
    """Run the API server until `work`, which runs in a thread, has ended."""
    from tests.unit.kube.cluster import FakeCluster
    from tests.unit.kube.server import Server

    cluster = FakeCluster(others={path: [] for path in EMPTY_LISTS})
    cluster.add_node(NODE, str(underlay_address(handmade.FIRST_NUMBER)))
    tcp = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
    async with trio.open_nursery() as nursery:
        await nursery.start(
            trio.serve_listeners, Server(cluster).serve, [trio.SSLListener(tcp, tls, https_compatible=True)]
        )
        # Captured, because the nursery would wrap an error in an exception group.
        result = await trio.to_thread.run_sync(outcome.capture, work, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()
    return result.unwrap()
