"""Builds on the operator's machine, whose `docker` is a script that logs its arguments."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.unit.deployer.conftest import write
from weave.deployer.compose.images.builder import Builder, select_builders
from weave.deployer.compose.images.resolver import ImageRequest
from weave.deployer.compose.project import Project
from weave.errors import EnvironmentFailure

DOCKER = """#!/bin/sh
case "$1 $*" in
version*) echo linux/amd64 ;;
image*) printf '[{"Id": "%s", "Architecture": "amd64", "RootFS": {"Layers": ["%s"]}}]' "$4" "$4" ;;
*) echo "$*" >> calls; [ ! -e typo ] ;;
esac
"""
SERVICES = {
    "web": {"build": {"context": "."}},
    "api": {"build": {"context": "."}},
    "tools": {"build": {"context": ".", "target": "tools"}},
}


def build(directory: Path, platform: str = "linux/amd64") -> ImageRequest:
    write(directory.with_name("bin") / "docker", DOCKER, 0o755)
    project = Project({"name": "shop", "services": SERVICES, "x-weave": {}}, {"a": tuple(SERVICES)})
    source = SimpleNamespace(command=["docker", "compose"], directory=directory)
    host = SimpleNamespace(name="a", read=lambda *_: platform)
    return Builder(source, project, select_builders(project, [])).prepare([host], pulls=False)


def test_services_with_one_build_share_one_image(project: Path) -> None:
    images = {name: image.id for (name, _), image in build(project).built.items()}
    assert images == {
        "shop-web:latest": "shop-api:latest",
        **{f"shop-{n}:latest": f"shop-{n}:latest" for n in ("api", "tools")},
    }
    assert (project / "calls").read_text().splitlines() == [
        "compose --file=- build -- api tools",
        "tag -- shop-api:latest shop-web:latest",
    ]


@pytest.mark.parametrize(("platform", "has_advice"), [("linux/amd64", False), ("linux/arm64", True)])
def test_only_a_build_for_another_platform_gets_advice_about_platforms(
    project: Path, platform: str, has_advice: bool
) -> None:
    write(project / "typo", "")
    with pytest.raises(EnvironmentFailure, match="cannot build api, tools") as failure:
        build(project, platform)
    assert ("`build: host`" in str(failure.value)) == has_advice
