"""A router in a thread, and the command line pointed at it."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.unit.api.fake import FakeControl
from tests.unit.api.harness import router_in_thread
from weave.cli.app import weave
from weave.cli.containers import runtime_files
from weave.install import files

Run = Callable[..., Result]
SHUT = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: shut, namespace: shop}
spec: {podSelector: {matchLabels: {app: db}}, ingress: []}
"""


@pytest.fixture
def directory(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    """Give a policy directory that describes the WORLD of the test module."""
    place = tmp_path / "policies"
    place.mkdir()
    (place / "world.yaml").write_text(request.module.WORLD)
    return place


@pytest.fixture
def socket_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "weave.sock"
    monkeypatch.setenv("WEAVE_SOCKET", str(path))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/docker.sock")
    monkeypatch.setattr(runtime_files, "CONTAINERD_TASKS", tmp_path / "tasks")  # only root can read the real directory
    return path


@pytest.fixture
def router(socket_path: Path) -> Iterator[FakeControl]:
    with router_in_thread(socket_path, FakeControl()) as control:
        yield control


@pytest.fixture
def systemctl_calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Simulate a host with systemd; return the `systemctl` commands, which are recorded instead of run."""
    calls: list[str] = []
    monkeypatch.setattr(files, "has_systemd", lambda _root: True)
    monkeypatch.setattr(files, "_systemctl", lambda *arguments: calls.append(" ".join(arguments)))
    return calls


@pytest.fixture
def run() -> Run:
    def run_weave(*words: str, stdin: str | None = None) -> Result:
        return CliRunner().invoke(weave, list(words), input=stdin, prog_name="weave", catch_exceptions=False)

    return run_weave


def json_keys(text: str) -> set[str]:
    """Return the keys of all objects in a JSON text."""
    keys: set[str] = set()

    def note(value: dict[str, object]) -> None:
        keys.update(value)

    json.loads(text, object_hook=note)
    return keys
