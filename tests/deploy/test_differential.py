"""After the same edits, `weave compose up` runs the containers that `docker compose up` runs for a twin project.

Both projects run on one host, with Compose 5. `edits.py` has the project, and the keys that no edit covers.
"""

import json
import os
import re
import stat
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.deploy.edits import IMAGES, EditedProject
from tests.deploy.operator import COMMAND_TIMEOUT_S, DOCKER, PROJECT, Operator, write_script
from tests.lab.dockerd import Dockerd, docker_hosts
from tests.lab.world import LAB
from tests.programs import program
from tests.unit.deployer.conftest import COMPOSE_5
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(1200)]
TWIN = "twin"
OWN_LABELS = ("com.docker.compose.", "x-weave.", "#extensions", "versions")
"""Compose 5 turns weave's label `x-weave.files` into `#extensions`."""
INJECTED = ("/run/secrets/", "/mnt/config")
"""Compose writes some of these files into a container, whereas weave mounts them. Their contents are compared."""
type Row = Mapping[str, Any]


class Twins:
    """Deploys one project with weave, and with Compose."""

    def __init__(self, operator: Operator) -> None:
        self._operator = operator
        self._docker = operator.hosts.docker["h1"]
        self._tags: dict[str, str] = {}
        self._starts: set[tuple[str, str]] = set()
        write_script(operator.home / "bin/docker", DOCKER.format(compose=COMPOSE_5, docker=program("docker")))
        for image in IMAGES:
            self._docker.run("import", f"--change=ENV VERSION={image}", str(self._docker.place / "image.tar"), image)

    def deploy(self, project: EditedProject, *options: str) -> str:
        """Run both commands, and return weave's output."""
        for service in project.services:
            if self._tags.get(service.name) != service.tagged:
                self._docker.run("tag", service.tagged, f"app:{service.name}")
                self._tags[service.name] = service.tagged
        directory = self._operator.home / TWIN
        project.write(self._operator.directory, PROJECT, is_twin=False)
        project.write(directory, TWIN, is_twin=True)
        with ThreadPoolExecutor() as pool:
            deployment = pool.submit(self._operator.run, "up", *options)
            compose = subprocess.run(
                [COMPOSE_5, "--progress=quiet", "up", "--detach", "--remove-orphans"],
                cwd=directory,
                env={**os.environ, "DOCKER_HOST": f"unix://{self._docker.socket}"},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=COMMAND_TIMEOUT_S,
                check=False,
            )
            assert compose.returncode == 0, f"Compose rejects the edits: {compose.stderr}"
            return deployment.result()

    def list_differences(self) -> list[str]:
        """Describe each property in which the containers of a service differ between the projects."""
        rows = inspect_containers(self._docker)
        services = {row["Id"]: row["Config"]["Labels"][COMPOSE_SERVICE] for row in rows}
        values: defaultdict[str, dict[str, list[str]]] = defaultdict(lambda: {PROJECT: [], TWIN: []})
        for row in rows:
            project = row["Config"]["Labels"][COMPOSE_PROJECT]
            properties = describe(row) | {"has started": identify_start(row) not in self._starts}
            for name, value in properties.items():
                text = json.dumps(value, sort_keys=True).replace(project, "PROJECT")
                text = re.sub("[0-9a-f]{64}", lambda match: services.get(match[0], match[0]), text)
                values[f"{services[row['Id']]} {name}"][project].append(text)
        self._starts = set(map(identify_start, rows))
        return [
            f"{name}: weave has {texts[PROJECT]}, Compose {texts[TWIN]}"
            for name, texts in sorted(values.items())
            if sorted(texts[PROJECT]) != sorted(texts[TWIN])
        ]


def inspect_containers(docker: Dockerd) -> list[Row]:
    return json.loads(docker.run("container", "inspect", *docker.run("ps", "-aq").split()))


def identify_start(row: Row) -> tuple[str, str]:
    return row["Id"], row["State"]["StartedAt"]


def describe(row: Row) -> dict[str, object]:
    """Return the properties of a container, without those that name it, its pin or the paths of its files."""
    config, host_config = row["Config"], row["HostConfig"]
    is_generated = re.compile(f"[0-9a-f]{{12}}$|.*({PROJECT}|{TWIN})-").match
    return {
        **config,
        **{key: value for key, value in host_config.items() if key not in ("Binds", "Mounts")},
        "Image": row["Image"],
        "Status": row["State"]["Status"],
        "Env": sorted(config["Env"]),
        "Ulimits": sorted(host_config["Ulimits"] or (), key=str),
        "Hostname": "" if is_generated(config["Hostname"]) else config["Hostname"],
        "Labels": {key: value for key, value in config["Labels"].items() if not key.startswith(OWN_LABELS)},
        "Aliases": {
            name: sorted({alias for alias in network["Aliases"] or () if not is_generated(alias)})
            for name, network in row["NetworkSettings"]["Networks"].items()
        },
        "Mounts": sorted(
            (mount["Destination"], mount["Type"], mount["RW"], mount.get("Name", ""))
            for mount in row["Mounts"]
            if not mount["Destination"].startswith(INJECTED)
        ),
        **dict(read_files(Path(f"/proc/{row['State']['Pid']}/root"))),
    }


def read_files(root: Path) -> Iterator[tuple[str, object]]:
    """Yield the mounted files of a container. The hooks of replicas write their lines in any order."""
    for directory in ("mnt", "run/secrets", "state"):
        for path in filter(Path.is_file, (root / directory).rglob("*")):
            status, content = path.stat(), path.read_bytes()
            lines = sorted(content.splitlines()) if directory == "state" else content
            yield f"/{path.relative_to(root)}", (repr(lines), stat.filemode(status.st_mode), status.st_uid)


def compare(seed: int, *, services: int, deployments: int, edits_per_deployment: int) -> None:
    project = EditedProject(seed, services)
    with docker_hosts("twins", "28", hosts=("h1",)) as hosts:
        twins = Twins(Operator(hosts))
        edits: list[str] = []
        for number in range(deployments + 1):
            print(f"deployment {number}", *edits, sep="\n  ")
            is_guarded = any("volume name" in edit for edit in edits)
            print(twins.deploy(project, *["--force"] * is_guarded))
            differences = twins.list_differences()
            assert not differences, "\n".join(differences)
            edits = list(project.edit(edits_per_deployment))


def test_a_project_with_all_keys_and_a_few_edits_runs_as_with_compose() -> None:
    compare(0, services=6, deployments=1, edits_per_deployment=5)


@pytest.mark.parametrize("seed", range(1, 5))
def test_long_sequences_of_edits_run_as_with_compose(seed: int) -> None:
    compare(seed, services=18, deployments=5, edits_per_deployment=15)
