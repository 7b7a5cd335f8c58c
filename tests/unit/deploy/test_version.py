"""The version has one source; deploy/set-version.sh keeps every copy in step."""

import re
import shutil
import subprocess

import pytest
import yaml

from tests.programs import PROJECT
from weave import __version__

COPIED = ("deploy", "examples", "docs/reference/installation.md", "weave/__init__.py", "weave/cni/weave-net")


@pytest.fixture
def tree(tmp_path):
    for name in COPIED:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (PROJECT / name).is_dir() else shutil.copy)(PROJECT / name, tmp_path / name)
    return tmp_path


def set_version(tree, *args):
    return subprocess.run([tree / "deploy/set-version.sh", *args], capture_output=True, text=True, check=False)


def contents(tree):
    return {path: path.read_bytes() for path in tree.rglob("*") if path.is_file()}


def test_all_copies_of_the_version_are_current(tree):
    before = contents(tree)
    assert set_version(tree, __version__).returncode == 0
    assert contents(tree) == before


@pytest.mark.parametrize(
    ("version", "chart_version", "tag"),
    [
        ("9.0.0", "9.0.0", "9.0.0"),
        ("9.0.0rc1", "9.0.0-rc1", "9.0.0rc1"),
        ("9.1.0.dev0+gab", "9.1.0-dev0+gab", "9.1.0.dev0-gab"),
    ],
)
def test_a_new_version_and_repository_replace_the_old_ones_everywhere(tree, version, chart_version, tag):
    assert set_version(tree, version, "registry.example.com:5000/weave").returncode == 0
    chart = yaml.safe_load((tree / "deploy/helm/weave/Chart.yaml").read_text())
    assert (chart["version"], chart["appVersion"]) == (chart_version, tag)
    assert f"image: registry.example.com:5000/weave:{tag}\n" in (tree / "deploy/kubernetes/weave.yaml").read_text()
    old_version = rf"(?<![\d.]){re.escape(__version__)}"  # not the end of an IP such as 10.43.0.0
    outdated = re.compile(rf"{old_version}|weave\.local/weave(:\d|\n)".encode())
    assert [path.name for path, text in contents(tree).items() if outdated.search(text)] == ["common.sh"]


def test_a_malformed_version_is_refused(tree):
    assert "is not a version such as" in set_version(tree, "v3/0").stderr
