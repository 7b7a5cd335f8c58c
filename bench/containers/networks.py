"""What pods cost that select further networks, and what the others pay for this.

One router, called as a container runtime calls it. Three kinds of ADD take turns: of a container that is no pod, of a
pod without the annotation, and of a pod with one `macvlan`. The plugin `macvlan` alone, called directly, is the
comparison: Multus adds some 100 ms to it. Then 50 pods with one `macvlan` start at once, while the memory of the router
and its plugins is measured.
"""

import argparse
import json
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event, Thread

from bench.containers.attach import MILLI, Host, cni_environment, compiled, plugin_directory
from bench.framework.harness import CannotMeasure, need_root, run, scratch
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import interleaved
from bench.testbed.processes import has_called_exec, usage
from weave.lab import kernel
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace

NAME = "networks"
MEASURED = "what ADD of a pod without further networks takes more than before; what macvlan takes more than by itself"
GOAL = "≤ 1 ms; ≤ 50 ms"

LAB = "benchnetworks"
PODS = 50
ALONE, PLAIN, SELECTING, DIRECT = "a container", "a pod", "a pod with macvlan", "macvlan called directly"
MEMORY_SAMPLES = 5
SAMPLE_S = 0.01


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(
        NAME,
        measure,
        argv,
        options=lambda parser: parser.add_argument("--rounds", type=int, default=40, help="requests of each kind"),
    )


def measure(args: argparse.Namespace) -> Result:
    """Measure times, then memory."""
    need_root()
    plugins = plugin_directory()
    with temporary_lab(LAB) as lab, scratch(NAME) as place:
        lab.up(1)
        runtime = _Runtime(lab, plugins, place)
        runtime.tell_pods()
        times = interleaved(runtime.sides(), args.rounds)
        before, peak = zip(*(runtime.memory_of_many() for _ in range(MEMORY_SAMPLES)), strict=True)
    plain = [(a - b) * MILLI for a, b in zip(times[PLAIN], times[ALONE], strict=True)]
    added = [(a - b - c) * MILLI for a, b, c in zip(times[SELECTING], times[PLAIN], times[DIRECT], strict=True)]
    rows = [Row.of(f"ADD of {side}", [value * MILLI for value in values], "ms") for side, values in times.items()]
    rows += [
        Row.of("memory of the router and its plugins", before, "MiB"),
        Row.of(f"the same while {PODS} pods start", peak, "MiB"),
    ]
    return Result(
        NAME,
        rows,
        [
            Verdict.of(
                "without",
                plain,
                1,
                AT_MOST,
                "ms",
                what="additional time for a CNI ADD of a pod, compared with a plain container",
            ),
            Verdict.of(
                "macvlan",
                added,
                50,
                AT_MOST,
                "ms",
                what="additional time for a secondary `macvlan` interface, compared with that plugin alone",
            ),
            Verdict.of(
                "memory",
                [during - idle for idle, during in zip(before, peak, strict=True)],
                100,
                AT_MOST,
                "MiB",
                what=f"additional memory while {PODS} pods with a `macvlan` interface start at once",
            ),
        ],
        [],
    )


class _Runtime:
    """Calls the plugins as containerd does."""

    def __init__(self, lab: Lab, plugins: Path, place: Path) -> None:
        self._lab = lab
        self._plugins = plugins
        self._program = compiled(place)
        self._host = Host(namespace(lab.name, "h1"))
        self._lan = {
            "cniVersion": "1.0.0",
            "name": "lan",
            "type": "macvlan",
            "master": "eth0",
            "ipam": {"type": "host-local", "subnet": "10.78.0.0/16", "dataDir": str(place / "host-local")},
        }
        self._containers = [namespace(lab.name, "h1", f"c{number}") for number in range(PODS)]
        for container in self._containers:
            kernel.add_namespace(container)

    def tell_pods(self) -> None:
        """Say which pods there are, as the agent does."""
        extra = {"interface": "net1", "network": "bench/lan", "configuration": self._lan}
        pods = [{"pod": "bench/plain", "uid": "1-1"}, {"pod": "bench/selecting", "uid": "1-1", "interfaces": [extra]}]
        self._lab.client("h1").request_json(
            "POST", "pods", body={"changed": pods, "used": True, "begins": True, "ends": True}
        )

    def sides(self) -> dict[str, Callable[[], float]]:
        """Return what adds and deletes a container and returns how long ADD took."""
        weave = {"cniVersion": "1.0.0", "name": "bench", "type": "weave-net"}
        container = self._containers[0]
        return {
            ALONE: lambda: self._add(self._program, weave, container),
            PLAIN: lambda: self._add(self._program, weave, container, "plain"),
            SELECTING: lambda: self._add(self._program, weave, container, "selecting"),
            DIRECT: lambda: self._add(self._plugins / "macvlan", self._lan, container),
        }

    def _add(self, program: Path, conf: dict[str, object], container: str, pod: str = "") -> float:
        cni_args = f"K8S_POD_NAMESPACE=bench;K8S_POD_NAME={pod};K8S_POD_UID=1-1" if pod else "IgnoreUnknown=1"
        more = {"WEAVE_SOCKET": str(self._lab.socket("h1")), "CNI_ARGS": cni_args}
        took, _ = (
            self._host.seconds([str(program)], cni_environment(verb, container, self._plugins) | more, json.dumps(conf))
            for verb in ("ADD", "DEL")
        )
        return took

    def memory_of_many(self) -> tuple[float, float]:
        """Return the memory in MiB before all pods start at once, and the most while they do."""
        router, done = self._lab.client("h1").server_pid(), Event()
        before, seen = _memory(router), [0.0]

        def watch() -> None:
            while not done.is_set():
                seen.append(_memory(router))
                time.sleep(SAMPLE_S)

        watching = Thread(target=watch)
        watching.start()
        weave: dict[str, object] = {"cniVersion": "1.0.0", "name": "bench", "type": "weave-net"}
        with ThreadPoolExecutor(PODS) as pool:
            list(pool.map(lambda container: self._add(self._program, weave, container, "selecting"), self._containers))
        done.set()
        watching.join()
        return before, max(seen)


def _memory(pid: int) -> float:
    """Return the memory of a process and its descendants, each with its part of what they share."""
    total = 0.0
    for process in [pid, *_descendants(pid)]:
        try:
            if has_called_exec(process):
                total += usage(process).own_mib
        except CannotMeasure, KeyError, OSError:  # the process has exited
            continue
    return total


def _descendants(pid: int) -> list[int]:
    pids: list[int] = []
    try:
        for task in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in map(int, task.read_text().split()):
                pids += [child, *_descendants(child)]
    except OSError:  # the process has exited
        return pids
    return pids
