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
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import trio

from bench import handmade
from bench.harness import REPOSITORY, CannotMeasure, need_root, run, scratch
from bench.processes import READY_DEADLINE_S, Usage, end_process, usage
from bench.report import AT_MOST, Result, Row, Verdict
from bench.watching import LOOK_S, last_line
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import SWITCH, namespace, underlay_address
from weave.net.host.namespace import run_in_netns

NAME = "kube-node"
MEASURED = "resident memory of the router, the agent and weave-npc on an idle Kubernetes node"
GOAL = "≤ 128 MiB, which is 0.88 × commit 8397dc9"
HAS_PYTHON_OPTION = True

LAB = "benchnode"
NODE = "node1"
GOAL_MIB = 128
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


def measure(args: argparse.Namespace) -> Result:
    """Start a node, wait until pods could start, and read the memory usage after the idle time."""
    need_root()
    with temporary_lab(LAB) as lab, scratch(NAME) as directory:
        kernel.add_underlay_switch(namespace(lab.name, SWITCH))
        host = handmade.bare_host(lab.name, handmade.FIRST_NUMBER)
        tls = _create_service_account(directory)
        with _listen(host) as listener, ExitStack() as stack:
            environment = _pod_environment(directory, listener.getsockname()[1])
            processes = {
                name: stack.enter_context(_run_program(host, directory, name, [args.python, *argv], environment))
                for name, argv in _program_arguments(directory).items()
            }
            usages = trio.run(_serve_and_measure, listener, tls, directory, processes, args.idle)
        if usages is None:
            logs = "; ".join(f"{name}: {last_line(directory / f'{name}.log')}" for name in processes)
            raise CannotMeasure(f"the node is not ready; {logs}")
    rows = [Row(name, used.rss_mib, "MiB", note=f"PSS {used.own_mib:.3g} MiB") for name, used in usages.items()]
    return Result(NAME, rows, [Verdict("memory", sum(row.value for row in rows), GOAL_MIB, AT_MOST, "MiB")])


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
) -> Iterator["subprocess.Popen[str]"]:
    command = kernel.inside(host, "sh", "-c", BIND_RUN, str(directory / "run"), *argv)
    with (directory / f"{name}.log").open("w") as log:
        process = subprocess.Popen(command, env=environment, stdout=log, stderr=log, text=True)
    try:
        yield process
    finally:
        end_process(process)


async def _serve_and_measure(
    listener: socket.socket,
    tls: ssl.SSLContext,
    directory: Path,
    processes: Mapping[str, "subprocess.Popen[str]"],
    idle_s: float,
) -> dict[str, Usage] | None:
    """Run the API server, and return what each process uses after the idle time; None if the node is not ready."""
    from tests.unit.kube.cluster import FakeCluster
    from tests.unit.kube.server import Server

    cluster = FakeCluster(others={path: [] for path in EMPTY_LISTS})
    cluster.add_node(NODE, str(underlay_address(handmade.FIRST_NUMBER)))
    tcp = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
    ready_file = directory / "run/weave/agent-ready"
    async with trio.open_nursery() as nursery:
        await nursery.start(
            trio.serve_listeners, Server(cluster).serve, [trio.SSLListener(tcp, tls, https_compatible=True)]
        )
        with trio.move_on_after(READY_DEADLINE_S):
            while not ready_file.exists():  # noqa: ASYNC110 - another process creates the file
                await trio.sleep(LOOK_S)
        await trio.sleep(idle_s)
        is_ready = ready_file.exists() and all(process.poll() is None for process in processes.values())
        usages = {name: usage(process.pid) for name, process in processes.items()} if is_ready else None
        nursery.cancel_scope.cancel()
    return usages
