"""`weave policy apply`, `ls`, `get` and `rm` on a host without Kubernetes, where no `weave-npc` runs yet."""

import json
from pathlib import Path

import pytest
import yaml

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import SHUT, Run
from tests.unit.cli.controller import PODS, controller
from weave.cli.policy.manifests import load_snapshot_from_files, parse_manifest_file
from weave.cli.policy.network_set import plan_set_change
from weave.npc.policy.model import ClusterSnapshot
from weave.npc.source.network_set import encode_object

NAME = "NetworkPolicy shop/shut"
TEXT = encode_object(yaml.safe_load(SHUT))


@pytest.fixture(autouse=True)
def _plain_host(router: FakeControl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    router.policy_set.is_enabled = True
    router.policy_set.objects = {NAME: TEXT}
    monkeypatch.setenv("WEAVE_NPC_SOCKET", str(tmp_path / "npc.sock"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "is_local", "status", "outcome", "message"),
    [
        ("unreachable", False, 0, "kept", "unreachable, and keeping the previous policies until they reconnect: h2"),
        ("failed", False, 1, "kept", "not enforced on h2: no nft"),
        ("failed", True, 1, "taken back", "this host did not enforce the policies: no nft"),
    ],
)
def test_apply_names_the_hosts_that_do_not_enforce_the_change(
    router: FakeControl, run: Run, tmp_path: Path, state: str, is_local: bool, status: int, outcome: str, message: str
) -> None:
    reason = "no nft" if state == "failed" else ""
    router.policy_set.hosts.append({"Name": "h2", "Local": is_local, "State": state, "Reason": reason})
    (tmp_path / "shut.yaml").write_text(SHUT)
    done = run("policy", "apply", str(tmp_path / "shut.yaml"), "--watch=1")
    assert (done.exit_code, router.policy_changes.last["State"]) == (status, outcome), done.output
    assert (message in done.stderr, "shop/shut selects no container" in done.stderr) == (True, True)
    assert router.policy_changes.begun[0].set_objects == {NAME: TEXT}


def test_only_a_file_that_defines_nothing_else_is_replaced(tmp_path: Path) -> None:
    other = SHUT.replace("name: shut", "name: other")
    for name, text in {"same": SHUT, "mixed": f"{SHUT}---{other}", "other": other, "broken": f"{SHUT}]"}.items():
        (tmp_path / f"{name}.yaml").write_text(text)
    changes = {Path("new.yaml"): parse_manifest_file(Path("new.yaml"), SHUT.encode(), "default")}
    planned = plan_set_change(changes, {"Objects": []}, tmp_path, ClusterSnapshot())
    assert list(planned.replaced_files) == [tmp_path / "same.yaml"]


@pytest.mark.parametrize(("other_app", "stays_a_file"), [("db", True), ("web", False)])
def test_a_file_stays_if_its_rules_add_up_with_another_file(tmp_path: Path, other_app: str, stays_a_file: bool) -> None:
    other = SHUT.replace("name: shut", "name: other").replace("app: db", f"app: {other_app}")
    for name, text in {"same.yaml": SHUT, "other.yaml": other, "pods.json": json.dumps(PODS)}.items():
        (tmp_path / name).write_text(text)
    changes = {Path("new.yaml"): parse_manifest_file(Path("new.yaml"), SHUT.encode(), "default")}
    planned = plan_set_change(changes, {"Objects": []}, tmp_path, load_snapshot_from_files([tmp_path], "default"))
    assert (planned is None) is stays_a_file


def test_ls_shows_the_host_and_time_of_the_last_edit(run: Run) -> None:
    row = run("policy", "ls").stdout.splitlines()[1]
    assert row.split() == ["shop/shut", "NetworkPolicy", "network", "h2", "2023-11-14T22:13:20Z"]


def test_ls_shows_the_files_and_labels_that_the_controller_lists(run: Run, tmp_path: Path) -> None:
    (tmp_path / "shut.yaml").write_text(SHUT)
    listing = {"manifests": {NAME: {}}, "labels": [{"name": "shop/label:db", "host": "h3", "labels": {}}]}
    with controller(tmp_path / "npc.sock", [listing, {"source": {"directory": str(tmp_path)}}]):
        rows = json.loads(run("policy", "ls", "--json").stdout)
    assert [(row["name"], row["source"], row["path"]) for row in rows[1:]] == [
        ("shop/shut", "file", str(tmp_path / "shut.yaml")),
        ("shop/label:db", "label", ""),
    ]


@pytest.mark.parametrize("arguments", [(), ("shop/shut",), ("shut", "-n", "shop"), ("NetworkPolicy/shop/shut",)])
def test_get_prints_a_file_that_can_be_applied(run: Run, arguments: tuple[str, ...]) -> None:
    assert yaml.safe_load(run("policy", "get", *arguments).stdout) == json.loads(TEXT)


@pytest.mark.parametrize("arguments", [("ls",), ("status",), ("trace", "10.32.0.9", "10.40.0.1")])
def test_commands_warn_about_a_wiped_host(router: FakeControl, run: Run, arguments: tuple[str, ...]) -> None:
    assert "no policy is enforced on" not in run("policy", *arguments).stderr
    router.policy_set.wiped_hosts = ["h3"]
    assert "no policy is enforced on h3 since `weave-npc --wipe`" in run("policy", *arguments).stderr


def test_rm_needs_exactly_one_match(router: FakeControl, run: Run) -> None:
    router.policy_set.objects["CiliumNetworkPolicy shop/shut"] = "{}"
    assert "is ambiguous" in run("policy", "rm", "shop/shut").stderr
    assert "there is no policy shut" in run("policy", "rm", "shut").stderr
    assert "version 3 is enforced on h1" in run("policy", "rm", "CiliumNetworkPolicy/shop/shut").stdout
    assert list(router.policy_set.objects) == [NAME]


@pytest.mark.slow
def test_replace_removes_the_other_policies_in_the_same_change(router: FakeControl, run: Run, tmp_path: Path) -> None:
    router.policy_set.local_policies = {"NetworkPolicy shop/new": "{}", "NetworkPolicy shop/mine": "{}"}
    router.policy_set.hosts[0]["LocalPolicies"] = "local:shop/mine"
    (tmp_path / "new.yaml").write_text(SHUT.replace("name: shut", "name: new"))
    done = run("policy", "apply", "--replace", str(tmp_path / "new.yaml"), "--watch=1")
    assert router.policy_changes.begun[0].removed_objects == [NAME, "local:NetworkPolicy shop/new"]
    assert (f"removed {NAME}" in done.stdout, "h1 keeps an earlier policy" in done.stderr) == (True, True)


@pytest.mark.parametrize(
    ("texts", "options", "message"),
    [
        ([], ["--replace"], "weave policy rm --all"),
        ([SHUT, ""], ["--replace"], "1.yaml is empty or unreadable"),
        ([SHUT], ["--replace", "--policy-dir=/"], "only the network's policy set"),
        ([f"{SHUT}---" * 9000 + "]"], [], "the files have 9000 policies"),
        ([SHUT.replace("name: shut", "name: new")], [], "would have 2 objects"),
    ],
)
def test_incomplete_or_oversized_input_is_refused(
    router: FakeControl,
    run: Run,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    texts: list[str],
    options: list[str],
    message: str,
) -> None:
    monkeypatch.setattr("weave.api.policy_set.MAX_OBJECTS", 1)
    (directory := tmp_path / "git").mkdir()
    for number, text in enumerate(texts):
        (directory / f"{number}.yaml").write_text(text)
    assert message in run("policy", "apply", str(directory), *options).stderr
    assert not router.policy_changes.begun


@pytest.mark.parametrize(("options", "message"), [([], "the files have 9000"), (["--origin=host"], "cannot read")])
def test_diff_does_not_parse_files_that_the_set_cannot_take(
    router: FakeControl, run: Run, tmp_path: Path, options: list[str], message: str
) -> None:
    (path := tmp_path / "large.yaml").write_text("]\n" + f"{SHUT}---" * 9000)
    assert message in run("policy", "diff", str(path), *options).stderr


def test_a_local_policy_has_a_name_of_its_own(router: FakeControl, run: Run) -> None:
    router.policy_set.local_policies = {NAME: '{"earlier": 1}'}
    assert "local:shop/shut" in run("policy", "ls").stdout
    assert ["earlier" in run("policy", "get", *names).stdout for names in ((), ("local:shop/shut",))] == [False, True]
    run("policy", "rm", "local:shop/shut")
    assert (list(router.policy_set.objects), router.policy_set.local_policies) == ([NAME], {})
