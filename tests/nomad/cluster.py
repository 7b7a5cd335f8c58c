"""Nomad on the hosts of a lab, which have no route out. h1 is the server; each host is a client.

Nomad's update check, its cloud fingerprinters and its Consul integration are off, and `raw_exec` is its only driver.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.conformance.cni.plugins import REFERENCE, SHIM
from tests.lab.world import World
from tests.programs import PROJECT
from weave.lab import kernel
from weave.lab.names import namespace, underlay_address

NOMAD = PROJECT / "build" / "nomad" / "bin" / "nomad"
AGENT_SCRIPT = Path(__file__).with_name("agent.sh")
AGENT_NAMESPACES = ("--mount", "--propagation=unchanged", "--pid", "--fork", "--kill-child", "--mount-proc")
HOSTS = ("h1", "h2")
START_S = 90.0


def documented(language: str) -> str:
    """Return the first code block in this language of the section Nomad in docs/runtimes.md."""
    section = (PROJECT / "docs" / "runtimes.md").read_text("utf-8").partition("\n## Nomad\n")[2]
    block = re.search(rf"```{language}\n(.*?)```", section, re.DOTALL)
    assert block is not None
    return block[1]


@dataclass(frozen=True, slots=True)
class Nomad:
    """The operations of a Nomad user."""

    world: World
    directory: Path

    def command(self, *args: str) -> str:
        """Run the `nomad` command on the server."""
        return self.world.inside("h1", "env", "CHECKPOINT_DISABLE=1", str(NOMAD), *args, timeout=START_S)

    def get(self, path: str) -> Any:
        """Read from Nomad's API; None while the API does not respond."""
        response = self.world.lab.execute("h1", "curl", "-sf", "--noproxy", "*", f"http://127.0.0.1:4646/v1/{path}")
        return None if response.returncode else json.loads(response.stdout)

    def run_job(self, job: str, group: str, host: str, *argv: str) -> None:
        """Submit a job with one task on the weave network."""
        task = {"Name": "task", "Driver": "raw_exec", "Config": {"command": argv[0], "args": argv[1:]}}
        specification = {
            "ID": job,
            "Constraints": [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": host}],
            "TaskGroups": [{"Name": group, "Networks": [{"Mode": "cni/weave"}], "Tasks": [task]}],
        }
        file = self.directory / f"{job}.json"
        file.write_text(json.dumps({"Job": specification}))
        self.command("job", "run", "-detach", "-json", str(file))

    def running_allocation(self, job: str, *, other_than: str = "") -> dict[str, Any]:
        """Wait until the job has a running allocation, and return the allocation."""

        def poll() -> list[str]:
            allocations = self.get(f"job/{job}/allocations")
            return [row["ID"] for row in allocations if row["ClientStatus"] == "running" and row["ID"] != other_than]

        [allocation] = self.world.until(poll, bool, f"the job {job} does not run", START_S)
        return dict(self.get(f"allocation/{allocation}"))


@contextmanager
def nomad_cluster(world: World, directory: Path) -> Iterator[Nomad]:
    """Run Nomad during the block, with the CNI configuration of the documentation."""
    (directory / "cni").mkdir()
    (directory / "cni" / "weave.conflist").write_text(documented("json"))
    (directory / "cni" / "weave-net").symlink_to(SHIM)
    nomad = Nomad(world, directory)
    with ExitStack() as stack:
        for number, host in enumerate(HOSTS, 1):
            stack.enter_context(_agent(world, host, _write_configuration(directory, host, number)))
        world.until(
            lambda: [node["Status"] for node in nomad.get("nodes") or ()],
            lambda statuses: statuses == ["ready"] * len(HOSTS),
            "the Nomad clients are not ready",
            START_S,
        )
        yield nomad


def _write_configuration(directory: Path, host: str, number: int) -> Path:
    address = str(underlay_address(number))
    configuration = {
        "name": host,
        "data_dir": str(directory / host),
        "disable_update_check": True,
        "log_level": "debug",
        "advertise": {"http": address, "rpc": address, "serf": address},
        "consul": {"auto_advertise": False, "server_auto_join": False, "client_auto_join": False},
        "server": {"enabled": number == 1, "bootstrap_expect": 1},
        "client": {
            "enabled": True,
            "servers": [str(underlay_address(1))],
            "network_interface": "eth0",
            "cpu_total_compute": 2000,
            "cni_path": f"{directory / 'cni'}:{REFERENCE}",
            "cni_config_dir": str(directory / "cni"),
            "options": {
                "driver.allowlist": "raw_exec",
                "fingerprint.denylist": "env_aws,env_azure,env_gce,env_digitalocean,consul,vault",
            },
        },
        "plugin": {"raw_exec": {"config": {"enabled": True}}},
    }
    path = directory / f"{host}.json"
    path.write_text(json.dumps(configuration))
    return path


@contextmanager
def _agent(world: World, host: str, configuration: Path) -> Iterator[None]:
    """Run an agent as PID 1 of a PID namespace, so that its tasks end with it. Then delete their network namespaces."""
    netns = kernel.NETNS_DIR / namespace(world.lab.name, host)
    script = ("sh", str(AGENT_SCRIPT), str(NOMAD), str(configuration))
    _, environment = world.lab.command(host, script)
    log = configuration.with_suffix(".log")
    with log.open("w") as output:
        process = subprocess.Popen(
            ["nsenter", f"--net={netns}", "unshare", *AGENT_NAMESPACES, *script],
            env={**environment, "CHECKPOINT_DISABLE": "1"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    try:
        yield
    finally:
        process.kill()
        process.wait()
        print(log.read_text(errors="replace")[-4000:])  # pytest shows it after a failure
        for allocation in (configuration.with_suffix("") / "alloc").glob("*"):
            if (kernel.NETNS_DIR / allocation.name).exists():
                kernel.delete_namespace(allocation.name)
