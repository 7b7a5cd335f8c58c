"""`weave policy` reads manifests from directories, files and standard input."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.unit.cli.conftest import SHUT, Run
from tests.unit.cli.controller import PODS
from weave.cli.app import weave
from weave.cli.policy import manifests

NAMESPACE = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}"
WORLD = "\n---\n".join([NAMESPACE, *map(json.dumps, PODS)])


def diff(directory: Path, stdin: str, *options: str) -> Result:
    arguments = ["policy", "diff", "-", "--policy-dir", str(directory), *options]
    return CliRunner().invoke(weave, arguments, input=stdin, catch_exceptions=False)


def test_standard_input_is_read_like_a_file(directory: Path, run: Run, tmp_path: Path) -> None:
    (tmp_path / "shut.yaml").write_text(SHUT)
    from_file = run("policy", "diff", str(tmp_path / "shut.yaml"), "--policy-dir", str(directory), "--json")
    assert "shop/db" in from_file.stdout
    assert json.loads(diff(directory, SHUT, "--json").stdout) == json.loads(from_file.stdout)


def test_standard_input_is_bounded(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifests, "MAX_MANIFEST_BYTES", 1000)
    done = diff(directory, "#" * 1001)
    assert (done.exit_code, "standard input is larger than 1000 bytes" in done.stderr) == (1, True)


def test_changed_namespace_labels_are_ignored_with_a_warning(directory: Path) -> None:
    labelled = NAMESPACE.replace("name: shop", "name: shop, labels: {team: a}")
    assert "the labels of namespace shop in the files are ignored" in diff(directory, f"{labelled}\n---{SHUT}").stderr


def test_the_policy_directory_must_be_a_directory(directory: Path) -> None:
    done = diff(directory / "world.yaml", SHUT)
    assert (done.exit_code, "world.yaml is not a directory" in done.stderr) == (1, True)


def test_manifests_without_pods_need_a_router(socket_path: Path, directory: Path) -> None:
    (directory / "world.yaml").write_text(NAMESPACE)
    done = diff(directory, SHUT)
    assert (done.exit_code, "define no pods, and the router cannot list its containers" in done.stderr) == (1, True)
