"""The operator's machine can be a Mac. `macos/sitecustomize.py` simulates what Python lacks there."""

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.programs import PROJECT
from tests.unit.deployer.conftest import NEEDS_HOSTS, World, write
from tests.unit.deployer.test_provision import RANGE, write_release

pytestmark = NEEDS_HOSTS
SHOP = "name: shop\nx-weave: {hosts: {vps: [web]}}\nservices: {web: {image: web, volumes: ['./site:/site:ro']}}\n"


@pytest.fixture(autouse=True)
def _macos(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).with_name("macos")))


def test_a_mac_provisions_hosts_and_deploys_a_project(world: World) -> None:
    write_release(world)
    world.add_host("vps")
    world.add_host("home")
    world.weave("provision", *RANGE, "--join", "192.0.2.1", "vps", "home")
    write(world.project / "compose.yaml", SHOP)
    write(world.project / "site/index.html", "first")
    assert "shop is up" in world.weave("compose", "up")
    assert "web" in world.weave("compose", "ps")
    world.weave("compose", "down")
    assert world.state("vps")["containers"] == []


def test_a_command_for_hosts_says_that_it_needs_one(world: World) -> None:
    assert "compose" in world.weave("--help")
    assert world.weave("status", status=1).startswith("weave: `weave status` needs a Linux host")


def test_the_wheel_of_a_mac_needs_no_compiler(tmp_path: Path) -> None:
    build = f"from hatchling.build import build_wheel; print(build_wheel({str(tmp_path)!r}))"
    name = subprocess.check_output([sys.executable, "-c", build], cwd=PROJECT, text=True).strip()
    assert name.endswith("-py3-none-any.whl")
    with zipfile.ZipFile(tmp_path / name) as wheel:
        assert {Path(member).suffix for member in wheel.namelist()} & {".so", ".sh"} == {".sh"}
