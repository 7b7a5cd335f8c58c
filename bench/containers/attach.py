"""What it costs to put a container on the network: in the kernel, in the router, and as a whole process.

Three nested measurements: the datapath alone (veth, addresses, routes), the router's answer to `PUT /attachment` (with
a durable address, a name and the announcement to the mesh, over the unix socket), and a whole CNI ADD, from before the
fork to after the wait, by the script and by the C program. The baseline of the last is a CNI ADD by Debian's `bridge`
and `host-local`, which do the same without a mesh, in the same run. Then fifty containers start at once, as on a node
after a reboot.
"""

import argparse
import json
import os
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_interface
from pathlib import Path

from bench.containers.attach_together import together
from bench.framework.harness import REPOSITORY, CannotMeasure, need_root, run, scratch
from bench.framework.report import AT_LEAST, AT_MOST, NO_GOAL, Result, Row, Verdict
from bench.framework.stats import interleaved, median, percentile, ratios
from bench.testbed import handmade
from weave.api.client import Client
from weave.lab import kernel
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace

NAME = "attach"
MEASURED = (
    "one container attach inside the router; whole CNI ADD process ÷ Debian's bridge + host-local; 50 at once: "
    "containers/s ÷ theirs"
)
GOAL = "kernel work ≤ 3 ms, and the whole attach ≤ 2 times that; the C plugin ≤ 0.4"

LAB = "benchattach"
CNI_DIRECTORIES = ("/usr/lib/cni", "/opt/cni/bin")
PROCESS_DEADLINE_S = 30.0
TOGETHER = 50
MILLI = 1000
SCRIPT, PROGRAM, REFERENCE = "weave-net, script", "weave-net, C", "bridge + host-local"
SHIM = REPOSITORY / "weave" / "cni" / "weave-net"


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--containers", type=int, default=60, help="attached in a row inside datapath and router")
    parser.add_argument("--processes", type=int, default=15, help="whole processes of each kind")
    parser.add_argument("--bursts", type=int, default=5, help=f"times that {TOGETHER} containers start at once")


@dataclass(frozen=True, slots=True)
class Host:
    """A host of the bench and how to run a command there without an extra process."""

    namespace: str

    def seconds(self, words: Sequence[str], environment: dict[str, str], stdin: str = "") -> float:
        """Run a command on this host and return how long it took, from before the fork to after the wait."""
        from weave.net.host.namespace import run_in_netns

        with (kernel.NETNS_DIR / self.namespace).open("rb") as where:
            took, done = run_in_netns(where.fileno(), lambda: _timed_process(words, environment, stdin))
        if done.returncode:
            output = (done.stderr or done.stdout).strip()[-200:]
            raise CannotMeasure(f"`{' '.join(words)[:80]}`: {output or f'exit status {done.returncode}'}")
        return took


def measure(args: argparse.Namespace) -> Result:
    """Measure the three, from the inside out."""
    import trio

    need_root()
    plugins = plugin_directory()
    with temporary_lab(LAB) as lab, scratch(NAME) as place:
        lab.up(1)
        containers = [namespace(lab.name, "h1", f"c{number}") for number in range(args.containers)]
        for container in containers:
            kernel.add_namespace(container)
        inside = trio.run(_datapath, handmade.bare_host(lab.name, 2), containers)
        router = _router(lab, containers)
        plugins_of = _plugins(lab, Host(handmade.bare_host(lab.name, 3)), plugins, place)
        processes = interleaved(
            {side: partial(plugin.add_one, containers[0]) for side, plugin in plugins_of.items()}, args.processes
        )
        bursts = interleaved(
            {side: partial(plugins_of[side].add_all, containers[:TOGETHER]) for side in (PROGRAM, REFERENCE)},
            args.bursts,
        )
    return _result(inside, router, processes, bursts)


def plugin_directory() -> Path:
    """Return where the reference plugins are."""
    for directory in map(Path, CNI_DIRECTORIES):
        if (directory / "bridge").exists() and (directory / "host-local").exists():
            return directory
    raise CannotMeasure(
        "the CNI plugins bridge and host-local are not installed (Debian package containernetworking-plugins)"
    )


# -- inside the router ---------------------------------------------------------------------------------------------


async def _datapath(host: str, containers: Sequence[str]) -> tuple[list[float], list[float]]:
    """Attach and detach all by the datapath; return the times of both."""
    from weave.model.names import parse_peer_name
    from weave.net.datapath import Datapath
    from weave.net.model import AttachRequest, DatapathConfig

    attached, detached = [], []
    with (kernel.NETNS_DIR / host).open("rb") as where:
        config = DatapathConfig(peer=parse_peer_name("7a:00:00:00:00:01"))
        async with Datapath.open(config, netns=where.fileno()) as datapath:
            for number, container in enumerate(containers):
                request = AttachRequest(
                    container, kernel.NETNS_DIR / container, (ip_interface(f"10.40.{number >> 8}.{number & 255}/12"),)
                )
                began = time.perf_counter()
                await datapath.attach(request)
                attached.append(time.perf_counter() - began)
            for container in containers:
                began = time.perf_counter()
                await datapath.detach(container, request.interface)
                detached.append(time.perf_counter() - began)
    return attached, detached


def _router(lab: Lab, containers: Sequence[str]) -> tuple[list[float], list[float]]:
    """Attach and detach all by the control API of a running router; return the times of both."""
    client = lab.client("h1")

    def delete(container: str) -> None:
        client.request_json("DELETE", "attachment", container)

    attach(client, containers[0])  # the first one also divides the range and gives the bridge its address
    delete(containers[0])
    return _each(partial(attach, client), containers), _each(delete, containers)


def attach(client: Client, container: str) -> None:
    """Have the router attach a container of a lab, with a name."""
    client.request_json(
        "PUT",
        "attachment",
        container,
        body={"netns": str(kernel.NETNS_DIR / container), "fqdns": [f"{container.rpartition('.')[2]}.weave.local."]},
    )


def _each(act: Callable[[str], None], containers: Sequence[str]) -> list[float]:
    times = []
    for container in containers:
        began = time.perf_counter()
        act(container)
        times.append(time.perf_counter() - began)
    return times


# -- whole processes -----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Plugin:
    """A CNI plugin on a host, with its configuration and the variables that it needs."""

    host: Host
    program: Path
    configuration: str
    directory: Path
    more: dict[str, str]

    def environment(self, command: str, container: str) -> dict[str, str]:
        """Return the variables of a request."""
        return cni_environment(command, container, self.directory) | self.more

    def add_one(self, container: str) -> float:
        """Add a container, and return how long that took; it is deleted again, untimed."""
        took = self.host.seconds([str(self.program)], self.environment("ADD", container), self.configuration)
        self.host.seconds([str(self.program)], self.environment("DEL", container), self.configuration)
        return took

    def add_all(self, containers: Sequence[str]) -> float:
        """Add containers at once, and return how many a second; they are deleted again, untimed."""
        rate = self._together("ADD", containers)
        self._together("DEL", containers)
        return rate

    def _together(self, command: str, containers: Sequence[str]) -> float:
        return together(
            self.host.namespace,
            self.program,
            [self.environment(command, container) for container in containers],
            self.configuration,
        )


def _plugins(lab: Lab, other: Host, directory: Path, place: Path) -> dict[str, Plugin]:
    """Return the plugins to compare."""
    measured = Host(namespace(lab.name, "h1"))
    weave = json.dumps({"cniVersion": "1.0.0", "name": "bench", "type": "weave-net"})
    socket = {"WEAVE_SOCKET": str(lab.socket("h1"))}
    return {
        SCRIPT: Plugin(measured, SHIM, weave, directory, socket),
        PROGRAM: Plugin(measured, compiled(place), weave, directory, socket),
        REFERENCE: Plugin(other, directory / "bridge", json.dumps(_configuration(place)), directory, {}),
    }


def compiled(place: Path) -> Path:
    """Build our CNI executable and return its path."""
    program = place / "weave-net"
    done = subprocess.run(
        [REPOSITORY / "scripts" / "cni-program.sh", program], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise CannotMeasure(done.stderr.strip()[-200:])
    return program


def _configuration(place: Path) -> dict[str, object]:
    return {
        "cniVersion": "1.0.0",
        "name": "bench",
        "type": "bridge",
        "bridge": "cni0",
        "isGateway": True,
        "ipam": {
            "type": "host-local",
            "subnet": "10.77.0.0/16",
            "dataDir": str(place / "host-local"),
            "routes": [{"dst": "0.0.0.0/0"}],
        },
    }


def cni_environment(command: str, container: str, plugins: Path) -> dict[str, str]:
    """Return the variables of a runtime's request."""
    return {
        "CNI_COMMAND": command,
        "CNI_CONTAINERID": container,
        "CNI_NETNS": str(kernel.NETNS_DIR / container),
        "CNI_IFNAME": "eth0",
        "CNI_PATH": str(plugins),
        "PATH": os.environ.get("PATH", ""),
    }


def _timed_process(
    words: Sequence[str], environment: dict[str, str], stdin: str
) -> tuple[float, subprocess.CompletedProcess[str]]:
    began = time.perf_counter()
    done = subprocess.run(
        words, env=environment, input=stdin, capture_output=True, text=True, check=False, timeout=PROCESS_DEADLINE_S
    )
    return time.perf_counter() - began, done


# -- the result ----------------------------------------------------------------------------------------------------


def _result(
    inside: tuple[list[float], list[float]],
    router: tuple[list[float], list[float]],
    processes: dict[str, list[float]],
    bursts: dict[str, list[float]],
) -> Result:
    rows = [
        *_rows("datapath attach", inside[0]),
        *_rows("datapath detach", inside[1]),
        *_rows("PUT /attachment, whole", router[0]),
        *_rows("DELETE /attachment, whole", router[1]),
        *(row for side, times in processes.items() for row in _rows(f"CNI ADD by {side}, process", times)),
        *(Row.of(f"{TOGETHER} at once by {side}", rates, "containers/s") for side, rates in bursts.items()),
    ]
    verdicts = [
        Verdict.of(
            "datapath",
            [seconds * MILLI for seconds in inside[0]],
            3,
            AT_MOST,
            "ms",
            what="time to create a container's interface, addresses and routes",
        ),
        Verdict.of(
            "router",
            [seconds * MILLI for seconds in router[0]],
            NO_GOAL,
            AT_MOST,
            "ms",
            what="time for a whole `PUT /attachment`, with the disk write, DNS and gossip",
        ),
        Verdict(
            "router-over-datapath",
            median(router[0]) / median(inside[0]),
            2,
            AT_MOST,
            what="a whole `PUT /attachment` ÷ its kernel work",
        ),
        *(
            Verdict.of(
                side,
                ratios(processes[side], processes[REFERENCE]),
                bound,
                AT_MOST,
                what=f"time for a CNI ADD: {side} ÷ {REFERENCE}",
            )
            for side, bound in ((SCRIPT, NO_GOAL), (PROGRAM, 0.4))
        ),
        Verdict.of(
            "together",
            ratios(bursts[PROGRAM], bursts[REFERENCE]),
            NO_GOAL,
            AT_LEAST,
            what=f"containers per second when {TOGETHER} start at once: {PROGRAM} ÷ {REFERENCE}",
        ),
    ]
    return Result(NAME, rows, verdicts, [])


def _rows(what: str, seconds: Sequence[float]) -> list[Row]:
    return [
        Row.of(what, [value * MILLI for value in seconds], "ms", note=f"p99 {percentile(seconds, 99) * MILLI:.3g} ms")
    ]
