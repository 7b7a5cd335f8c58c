"""Policy controllers on lab hosts: one process each, all reading one directory of manifests."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from tests.lab.world import TRUSTED, World, world
from tests.scripts import read_script
from weave.api.client import Client
from weave.errors import WeaveError
from weave.lab import kernel, probes
from weave.lab.names import namespace

READY_S = 60.0
"""A controller enforces within a second of its start; a busy machine may take much longer."""

PUSH = read_script("tcp/byte_stream_server")
PULL = read_script("tcp/read_until_silence")
SHOUT = read_script("udp/send_forever")
HEAR = read_script("udp/print_sources")


def as_in_kubernetes(*, http_rules: bool = False) -> list[str]:
    """Return the command prefix for the capabilities and the read-only /proc/sys that the chart gives to weave-npc."""
    helpers = (Path(__file__).parents[2] / "deploy/helm/weave/templates/_helpers.tpl").read_text()
    context = helpers.partition('define "weave.policyContext"')[2]
    with_proxy, without_proxy, *_ = re.findall(r'"weave.confined" \(list (.*?)\)', context)
    capabilities = re.findall(r"\w+", (with_proxy if http_rules else without_proxy).lower())
    return [
        *("unshare", "--mount", "sh", "-c", 'mount --bind -o ro /proc/sys /proc/sys && exec "$@"', "sh"),
        *("setpriv", "--no-new-privs", f"--bounding-set=-all,+{',+'.join(capabilities)}"),
    ]


def _is_ready(status: dict[str, Any]) -> bool:
    """Return whether the test's controller enforces policy, and has replaced any that the router has started."""
    return status["ready"] and status.get("started_by") != "router"


@dataclass(slots=True)
class Controllers:
    """The controllers of a lab and their policies."""

    world: World
    directory: Path
    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)
    revision: int = 0

    def start(self, host: str, *options: str, prefix: Sequence[str] = ()) -> None:
        """Start the controller of a host, and wait until it enforces."""
        words = [
            *prefix,
            sys.executable,
            "-m",
            "weave.npc",
            "--policy-dir",
            str(self.directory),
            "--socket",
            str(self.world.lab.socket(host)),
            "--status-socket",
            str(self.socket(host)),
            *options,
        ]
        with self.log_file(host).open("ab") as output:
            self.processes[host] = subprocess.Popen(
                kernel.inside(namespace(self.world.lab.name, host), *words),
                env={**os.environ, "WEAVE_STATE_DIR": str(self.world.lab.state_dir(host))},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.until(host, _is_ready, "does not enforce policy")

    def kill(self, host: str) -> None:
        """Kill the controller of a host, if it runs."""
        process = self.processes.pop(host, None)
        if process is not None:
            process.kill()
            process.wait()

    def socket(self, host: str) -> Path:
        return self.world.lab.socket(host).parent / "npc.sock"

    def log_file(self, host: str) -> Path:
        return self.world.lab.socket(host).parent / "npc.log"

    def log(self, host: str) -> str:
        return self.log_file(host).read_text(errors="replace")

    def status(self, host: str) -> dict[str, Any]:
        """Return what a controller says of itself."""
        value = Client(self.socket(host)).request_json("GET", "policy", "status")
        assert isinstance(value, dict)
        return value

    def metrics(self, host: str) -> str:
        """Return the metrics of a controller."""
        return Client(self.socket(host)).request_or_raise("GET", "metrics").text

    def until(self, host: str, holds: Callable[[dict[str, Any]], object], otherwise: str) -> dict[str, Any]:
        """Wait until something holds in the status of a controller."""
        try:
            return probes.wait_for(
                lambda: self.status(host), lambda seen: bool(holds(seen)), f"{host} {otherwise}", READY_S
            )
        except WeaveError as exc:
            exc.add_note(self.log(host)[-2000:] if self.log_file(host).exists() else "it has no log")
            raise

    def set(self, *policies: object) -> None:
        """Make these the policies there are, and wait until every controller enforces them."""
        self.revision += 1
        mark = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": f"revision-{self.revision}"}}
        (self.directory / "next").write_text(json.dumps({"items": [*policies, mark]}))
        (self.directory / "next").rename(self.directory / "policies.json")
        written = {"files": str((self.directory / "policies.json").resolve())}
        for host in self.processes:
            with suppress(WeaveError):  # the request only skips the debounce
                Client(self.socket(host)).request_json("POST", "policy", "reload", query=written)
            probes.wait_for(
                partial(self.revisions, host),
                lambda seen: seen == [f"revision-{self.revision}"],
                f"{host} does not follow",
                READY_S,
            )

    def revisions(self, host: str) -> list[str]:
        """Return which sets of policies a controller enforces."""
        value = Client(self.socket(host)).request_json("GET", "policy", "state")
        assert isinstance(value, dict)
        return [
            manifest["metadata"]["name"]
            for manifest in value["manifests"]
            if manifest["metadata"]["name"].startswith("revision-")
        ]

    def stop(self) -> None:
        for host in list(self.processes):
            self.kill(host)


@contextmanager
def controllers(
    name: str, hosts: int, directory: Path, *, options: Sequence[str] = (), security: Sequence[str] = TRUSTED
) -> Iterator[Controllers]:
    """Have a lab with a controller on each host while the block runs; further options go to the routers."""
    with world(name, hosts, (*security, "--ipalloc-range=10.32.0.0/12,fd00:77::/64", *options)) as made:
        running = Controllers(made, directory)
        try:
            for number in range(1, hosts + 1):
                running.start(f"h{number}")
            yield running
        finally:
            running.stop()


def policy(name: str, app: str, **rules: list[dict[str, Any]]) -> dict[str, Any]:
    """Return a policy over the containers labelled with an app; it governs the directions that have rules."""
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": name},
        "spec": {
            "podSelector": {"matchLabels": {"app": app}},
            **rules,
            "policyTypes": [direction.capitalize() for direction in rules],
        },
    }


def from_app(app: str) -> dict[str, Any]:
    """Return an ingress rule that opens for the containers of an app."""
    return {"from": [{"podSelector": {"matchLabels": {"app": app}}}]}
