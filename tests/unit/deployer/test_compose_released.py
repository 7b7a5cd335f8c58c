"""A project that weave 4.0.0 has deployed three times, and whose database it has moved from h1 to h2.

The archive has the operator's files and state, and each host's /srv and `docker inspect`.
"""

import json
import re
import shutil
import tarfile
from pathlib import Path

import pytest

from tests.unit.deployer.conftest import NEEDS_HOSTS, World, write

pytestmark = NEEDS_HOSTS
PIN = "box:latest.weave.shop.e6478288a9c0640f"


@pytest.fixture(autouse=True)
def _deployed(world: World, tmp_path: Path) -> None:
    with tarfile.open(Path(__file__).with_name("deployed-4.0.0.tar.gz")) as archive:
        archive.extractall(tmp_path, filter="fully_trusted")  # the modes are part of the record
    shutil.copytree(tmp_path / "shop", world.project, dirs_exist_ok=True)
    write(world.project / ".env", "COMPOSE_PROJECT_NAME=shop")
    for name in ("h1", "h2"):
        root = world.add_host(name, version="4.0.0")
        (tmp_path / name / "srv/weave").rename(root / "srv/weave")
        rows = [row | {"Image": "id-of-box"} for row in json.loads((tmp_path / name / "containers.json").read_text())]
        world.update(name, containers=rows, pins=[PIN], volumes=["shop_rows"])


def test_the_project_is_up_to_date(world: World) -> None:
    containers = [world.state(name)["containers"] for name in ("h1", "h2")]
    assert world.weave("compose", "up").startswith("h1: no change\nh2: no change\n")
    assert [world.state(name)["containers"] for name in ("h1", "h2")] == containers
    assert [row.split()[0::6] for row in world.weave("compose", "history").splitlines()[1:]] == [
        ["2", "good"],
        ["3", "good"],
    ]


def test_a_rollback_returns_to_the_previous_release(world: World) -> None:
    plan = world.weave("compose", "rollback", "--dry-run")
    assert re.findall(r"h.: (?:recreate|create|remove) .*", plan) == ["h1: recreate web (mount changed)"]


def test_the_database_does_not_return_to_its_retired_copy(world: World) -> None:
    file = world.project / "compose.yaml"
    file.write_text(file.read_text().replace("h1: [web], h2: [client, db]", "h1: [web, db], h2: [client]"))
    assert "db would start on h1 without its data, which is on h2" in world.weave("compose", "up", status=1)
