"""`weave policy apply`: where new policies go, and what is refused before anything changes."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import SHUT, Run
from tests.unit.cli.controller import PODS, controller, npc_state
from weave.cli.app import weave
from weave.cli.policy.destinations import (
    load_kubernetes_credentials,
    plan_policy_dir_writes,
    serialise_kubernetes_policies,
)
from weave.cli.policy.manifests import parse_manifest_file
from weave.errors import LocalError

WORLD = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}"
OTHER = SHUT.replace("name: shut", "name: other")
FILE = Path("new.yaml")
KUBECONFIG = """
apiVersion: v1
kind: Config
current-context: a
contexts: [{name: a, context: {cluster: b, user: c}}]
clusters: [{name: b, cluster: {server: "https://192.0.2.1:6443"}}]
users: [{name: c, user: {token: secret}}]
"""


def places(directory: Path, text: str, file: Path = FILE, namespace: str = "default") -> dict[str, bytes]:
    data = {file: text.encode()}
    return plan_policy_dir_writes(directory, data, {file: parse_manifest_file(file, data[file], namespace)})


@pytest.mark.parametrize(
    ("files", "place"),
    [({}, "new.yaml"), ({"db.yaml": SHUT + "# old"}, "db.yaml"), ({"db.yaml": OTHER}, "new.yaml")],
    ids=["a new policy", "a changed policy", "another policy"],
)
def test_a_file_replaces_the_one_with_the_same_policies(directory: Path, files: dict[str, str], place: str) -> None:
    for name, text in files.items():
        (directory / name).write_text(text)
    assert places(directory, SHUT) == {str(directory / place): SHUT.encode()}


@pytest.mark.parametrize(
    ("files", "change", "reason"),
    [
        ({"db.yaml": f"{SHUT}---{OTHER}"}, SHUT, "also contains NetworkPolicy shop/other"),
        ({"new.yaml": OTHER}, SHUT, "give the new file another name"),
        ({"a.yaml": OTHER, "b.yaml": SHUT}, f"{SHUT}---{OTHER}", r"several files \(a.yaml, b.yaml\)"),
        ({"db.yaml": SHUT}, SHUT, "has these policies already"),
        (
            {
                "db.json": json.dumps(
                    {
                        "apiVersion": "networking.k8s.io/v1",
                        "kind": "NetworkPolicy",
                        "metadata": {"name": "shut", "namespace": "shop"},
                        "spec": {"podSelector": {}},
                    }
                )
            },
            SHUT,
            "cannot read .*db.json",
        ),
    ],
)
def test_no_other_policy_is_lost(directory: Path, files: dict[str, str], change: str, reason: str) -> None:
    for name, text in files.items():
        (directory / name).write_text(text)
    with pytest.raises(LocalError, match=reason):
        places(directory, change)


def test_a_namespace_visible_only_to_the_command_is_refused(directory: Path) -> None:
    with pytest.raises(LocalError, match="give each object a namespace"):
        places(directory, SHUT.replace(", namespace: shop", ""), namespace="shop")


def test_policies_become_objects_of_kubernetes() -> None:
    text = f"{WORLD}\n---{SHUT.replace(', namespace: shop', '')}"
    [(place, content)] = serialise_kubernetes_policies({FILE: parse_manifest_file(FILE, text.encode(), "blog")}).items()
    assert place == "/apis/networking.k8s.io/v1/namespaces/blog/networkpolicies/shut"
    assert json.loads(content)["metadata"] == {"name": "shut", "namespace": "blog"}


def test_a_kubeconfig_comes_before_the_policies(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert load_kubernetes_credentials(None, {Path("-"): f"{KUBECONFIG}---{SHUT}".encode()}) == {
        "server": "https://192.0.2.1:6443",
        "token": "secret",
    }
    with pytest.raises(LocalError, match="give your kubeconfig"):
        load_kubernetes_credentials(None, {Path("-"): SHUT.encode()})


def test_nothing_is_applied_if_denials_are_not_reported(run: Run, directory: Path, tmp_path: Path) -> None:
    change, socket = tmp_path / "shut.yaml", tmp_path / "npc"
    change.write_text(SHUT)
    with controller(socket, [npc_state(PODS), {"mode": "containers", "reports": "this kernel has no nft_log"}]):
        done = run("policy", "--npc-socket", str(socket), "apply", str(change))
    assert (done.exit_code, "not being reported" in done.stderr) == (1, True)
    assert not (directory / "shut.yaml").exists()


@pytest.mark.slow
def test_a_policy_that_is_not_enforced_in_time_is_rolled_back(
    router: FakeControl, run: Run, directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.cli.policy.apply.ENFORCE_S", 0)
    change, socket = tmp_path / "shut.yaml", tmp_path / "npc"
    change.write_text(SHUT)
    status = {"mode": "containers", "source": {"directory": str(directory)}}
    with controller(socket, [npc_state(PODS), status, npc_state(PODS)]):
        done = run("policy", "--npc-socket", str(socket), "apply", str(change))
    assert (done.exit_code, "weave-npc did not enforce the policies" in done.stderr) == (1, True)
    assert [*router.policy_changes.begun[0].manifests] == [str(directory / "shut.yaml")]
    assert router.policy_changes.last["State"] == "taken back"


def test_a_file_without_a_policy_is_refused(run: Run, directory: Path, tmp_path: Path) -> None:
    done = run("policy", "--npc-socket", str(tmp_path / "npc"), "apply", str(directory / "world.yaml"))
    assert (done.exit_code, "there is no policy in" in done.stderr) == (1, True)


@pytest.mark.parametrize(
    ("mode", "options", "message"),
    [
        ("kubernetes", ["--policy-dir", "."], "reads policies from Kubernetes; omit --policy-dir"),
        ("kubernetes", [], "give your kubeconfig"),
        ("containers", [], "does not report its policy directory"),
    ],
)
def test_nothing_is_applied_without_a_destination(
    router: FakeControl, tmp_path: Path, mode: str, options: list[str], message: str
) -> None:
    arguments = ["policy", "--npc-socket", str(tmp_path / "npc"), "apply", "-", *options]
    with controller(tmp_path / "npc", [npc_state(PODS), {"mode": mode}]):
        done = CliRunner().invoke(weave, arguments, input=SHUT, env={"KUBECONFIG": None, "HOME": str(tmp_path)})
    assert (done.exit_code, message in done.stderr, router.policy_changes.begun) == (1, True, [])


def test_an_empty_file_is_not_copied(directory: Path) -> None:
    assert places(directory, "# no policy yet\n") == {}


def test_two_files_with_the_same_name_are_refused(directory: Path) -> None:
    data = {Path("a/new.yaml"): SHUT.encode(), Path("b/new.yaml"): OTHER.encode()}
    changes = {path: parse_manifest_file(path, content, "default") for path, content in data.items()}
    with pytest.raises(LocalError, match="several input files would overwrite"):
        plan_policy_dir_writes(directory, data, changes)


def test_the_token_file_of_a_kubeconfig_is_read_for_the_router(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("from-file\n")
    (tmp_path / "config").write_text(KUBECONFIG.replace("token: secret", f"tokenFile: {tmp_path}/token"))
    assert load_kubernetes_credentials(tmp_path / "config", {})["token"] == "from-file"
