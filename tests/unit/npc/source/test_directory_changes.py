"""A half-deployed policy directory never allows a connection that the old and the new policies deny."""

import os
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.unit.npc.source.directory_poller import APPS, Poller, document
from weave.cli.policy.manifests import load_snapshot_from_files
from weave.diagnosis.trace.policy import npc_status_findings
from weave.errors import LocalError
from weave.npc.source.debounce import MAX_DELAY_S
from weave.npc.source.directory import POLL_INTERVAL_S

Tree = dict[str, list[str]]


@pytest.fixture
def poller(tmp_path: Path) -> Poller:
    (tmp_path / "db.yaml").write_text(document())
    return Poller(tmp_path)


def random_tree(rng: random.Random) -> Tree:
    tree: Tree = {}
    for name in rng.sample("pqrst", rng.randint(2, 4)):
        tree.setdefault(f"{rng.choice('abcd')}.yaml", []).append(document(name, rng.choice(APPS), rng.choice(APPS)))
    return tree


def deploy(directory: Path, tree: Tree, rng: random.Random) -> Iterator[int]:
    """Change the directory to `tree` in a random order, and yield the number of polls after each step."""
    names = sorted({*tree, *(path.name for path in directory.iterdir())})
    rng.shuffle(names)
    for name in names:
        path = directory / name
        if name not in tree:
            path.unlink()
            yield rng.randint(0, 1)
            continue
        written = rng.choice((path, directory / f".{name}.Xq3f"))
        with written.open("w") as file:
            for text in tree[name]:
                for part in (text[:40], text[40:]):
                    yield rng.choice((0, 1, 5))
                    file.write(part)
                    file.flush()
        written.rename(path)
        yield rng.randint(0, 1)


@pytest.mark.parametrize("seed", range(40))
def test_no_intermediate_state_allows_what_both_trees_deny(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    list(deploy(tmp_path, random_tree(rng), rng))
    poller = Poller(tmp_path)
    before, seen = poller.allowed(), set()
    for polls in deploy(tmp_path, random_tree(rng), rng):
        for _ in range(polls):
            poller.wait(POLL_INTERVAL_S)
            seen |= poller.allowed()
    restarted = Poller(tmp_path)
    assert seen <= before | restarted.allowed()
    poller.wait(2)
    assert poller.store.objects == restarted.store.objects


def link_to_nothing(path: Path) -> None:
    path.unlink()
    path.symlink_to("moved")


def rename_with_typo(path: Path) -> None:
    path.unlink()
    path.with_name("new.yaml").write_text(document()[:-5])


@pytest.mark.parametrize(
    "damage",
    [
        lambda path: path.write_text(""),
        lambda path: path.write_text("\n"),
        lambda path: path.write_text("404: Not Found"),
        lambda path: path.write_text("<html>Bad Gateway</html>"),
        lambda path: path.write_text("{apiVersion: v1, kind: Status, code: 403}"),
        link_to_nothing,
        rename_with_typo,
    ],
)
def test_damage_keeps_the_policy_and_is_reported(poller: Poller, tmp_path: Path, damage: Callable[[Path], Any]) -> None:
    damage(tmp_path / "db.yaml")
    assert (poller.wait(2 * MAX_DELAY_S), poller.store.source_health.is_healthy) == (["db"], False)
    (tmp_path / "other.yaml").write_text(document("other"))
    assert poller.wait(2) == ["db", "other"]
    restarted = Poller(tmp_path)
    assert (restarted.wait(2 * MAX_DELAY_S), restarted.store.is_synced) == ([], False)
    for name in ("db.yaml", "new.yaml"):
        (tmp_path / name).unlink(missing_ok=True)
    assert restarted.wait(1) == ["other"]


@pytest.mark.parametrize("name", ["db.yaml", "db (copy)\n%41.yaml", "d\udce9.yaml"])
def test_a_file_that_is_emptied_during_a_restart_blocks_the_start(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text(document())
    Poller(tmp_path)
    with (tmp_path / name).open("w"):
        restarted = Poller(tmp_path)
        restarted.wait(2 * MAX_DELAY_S)
    assert (restarted.wait(1), restarted.store.is_synced) == ([], False)
    (tmp_path / name).write_text(document())
    assert restarted.wait(1) == ["db"]


def test_a_deleted_file_may_return_as_a_placeholder(poller: Poller, tmp_path: Path) -> None:
    (tmp_path / "db.yaml").unlink()
    poller.wait(2)
    (tmp_path / "db.yaml").touch()
    assert Poller(tmp_path).store.is_synced


def test_an_unusable_record_is_reported(poller: Poller, tmp_path: Path) -> None:
    poller.record_path.unlink()
    poller.record_path.mkdir()
    (tmp_path / "other.yaml").write_text(document("other"))
    assert poller.wait(2) == ["db", "other"]
    assert "cannot write" in poller.store.source_health.skipped_paths[0]
    assert not Poller(tmp_path).store.is_synced


@pytest.mark.parametrize("text", [None, "# kind: NetworkPolicy\n", "---\n", "{kind: List, items: []}", "kind: Secret"])
def test_a_deliberate_removal_takes_two_seconds(poller: Poller, tmp_path: Path, text: str | None) -> None:
    (tmp_path / "db.yaml").unlink()
    if text is not None:
        (tmp_path / "db.yaml").write_text(text)
    assert (poller.wait(1.5), len(poller.store.source_health.held_removals)) == (["db"], 1)
    assert (poller.wait(0.5), list(poller.store.problems())) == ([], [])


@pytest.mark.parametrize("name", ["npc.log", "status.json", ".db.yaml.swp"])
def test_a_busy_unrelated_file_delays_nothing(tmp_path: Path, name: str) -> None:
    (tmp_path / "db.yaml").write_text(document())
    with (tmp_path / name).open("w") as file:
        print("{}", file=file, flush=True)
        poller = Poller(tmp_path)
        assert poller.wait(0) == ["db"]
        (tmp_path / "db.yaml").unlink()
        for _ in range(4):
            print("{}", file=file, flush=True)
            poller.wait(POLL_INTERVAL_S)
        assert poller.wait(0) == []


def test_an_endless_transfer_holds_back_only_removals(poller: Poller, tmp_path: Path) -> None:
    (tmp_path / "db.yaml").unlink()
    (tmp_path / "other.yaml").write_text(document("other"))
    with (tmp_path / ".image.png.Xq3f").open("w"):
        assert poller.wait(MAX_DELAY_S + 1) == ["db", "other"]


def test_committed_files_skip_the_debounce_and_the_hold(poller: Poller, tmp_path: Path) -> None:
    (tmp_path / "db.yaml").unlink()
    (tmp_path / "broken.yaml").write_text(document()[:-5])
    applied = tmp_path.resolve() / "applied.yaml"
    applied.write_text(document("applied"))
    poller.store.apply(poller.source.poll(poller.now, [str(applied)]))
    assert poller.wait(0) == ["applied", "db"]
    applied.unlink()
    poller.store.apply(poller.source.poll(poller.now, [str(applied)]))
    assert poller.wait(0) == ["db"]


@pytest.mark.parametrize("polls_before_commit", [0, 1])
@pytest.mark.parametrize("name", ["new.yaml", "db.yaml"])
@pytest.mark.parametrize("unusable", ["", "404: Not Found", "{", document()[:-5]])
def test_a_rollback_to_an_unusable_file_restores_the_policies_in_force(
    poller: Poller, tmp_path: Path, unusable: str, name: str, polls_before_commit: int
) -> None:
    path = tmp_path.resolve() / name
    path.write_text(unusable)
    assert poller.wait(5) == ["db"]
    for text in (document("applied"), unusable):
        path.write_text(text)
        poller.wait(polls_before_commit * POLL_INTERVAL_S)
        poller.store.apply(poller.source.poll(poller.now, [str(path)]))
        assert ("applied" in poller.wait(0)) == (text != unusable)
    assert poller.wait(5) == ["db"]


def test_a_file_that_was_applied_over_an_empty_file_survives_truncation(poller: Poller, tmp_path: Path) -> None:
    path = tmp_path.resolve() / "new.yaml"
    path.touch()
    poller.wait(5)
    path.write_text(document("applied"))
    poller.store.apply(poller.source.poll(poller.now, [str(path)]))
    path.write_text("")
    assert poller.wait(5) == ["applied", "db"]


def test_symlink_loops_are_reported_and_hide_no_policy(tmp_path: Path) -> None:
    (tmp_path / "db.yaml").write_text(document())
    for link, target in (("here", "."), ("itself", "itself"), ("a", "b"), ("b", "a")):
        (tmp_path / link).symlink_to(target)
    poller = Poller(tmp_path)
    assert (poller.wait(0), len(poller.store.source_health.skipped_paths)) == (["db"], 3)
    (tmp_path / "db.yaml").unlink()
    (tmp_path / "db.yaml").symlink_to("db.yaml")
    assert (poller.wait(5), poller.store.source_health.is_healthy) == (["db"], False)


def test_placeholders_do_not_block_the_start(tmp_path: Path) -> None:
    (tmp_path / "empty.yaml").touch()
    (tmp_path / "text.yaml").write_text("404: Not Found")
    (tmp_path / ".#db.yaml").symlink_to("user@host.1")
    (tmp_path / "result").symlink_to("gone")
    store = Poller(tmp_path).store
    assert (store.is_synced, store.source_health.is_healthy) == (True, True)


def test_the_start_waits_for_a_file_that_is_being_written(tmp_path: Path) -> None:
    with (tmp_path / "db.yaml").open("w") as file:
        poller = Poller(tmp_path)
        file.write(document())
        assert not poller.store.is_synced
    assert poller.wait(POLL_INTERVAL_S) == ["db"]


def test_a_symlinked_directory_is_read_once_and_kept_if_it_dangles(tmp_path: Path) -> None:
    directory, repository = tmp_path / "policy", tmp_path / "repository"
    directory.mkdir()
    repository.mkdir()
    (repository / "db.yaml").write_text(document())
    for link, target in ((directory / "shop", repository), (repository / "loop", directory), (directory / "up", "/")):
        link.symlink_to(target)
    poller = Poller(directory)
    assert poller.store.snapshot.policies == load_snapshot_from_files([directory], "default").policies
    repository.rename(tmp_path / "moved")
    assert (poller.wait(5), poller.store.source_health.is_healthy) == (["db"], False)
    assert not Poller(directory).store.is_synced


def test_a_dangling_manifest_stops_the_start_and_the_offline_commands(tmp_path: Path) -> None:
    (tmp_path / "db.yaml").symlink_to("moved")
    assert not Poller(tmp_path).store.is_synced
    with pytest.raises(LocalError, match=r"db\.yaml"):
        load_snapshot_from_files([tmp_path], "default")


def test_an_edit_with_the_same_size_and_mtime_is_loaded(poller: Poller, tmp_path: Path) -> None:
    status = (tmp_path / "db.yaml").stat()
    while (tmp_path / "db.yaml").stat().st_ctime_ns == status.st_ctime_ns:  # the kernel's clock is coarse
        (tmp_path / "db.yaml").write_text(document("bd"))
        os.utime(tmp_path / "db.yaml", ns=(status.st_atime_ns, status.st_mtime_ns))
    assert poller.wait(2) == ["bd"]


@pytest.mark.parametrize(
    ("status", "code"),
    [
        ({"source": {"well": False, "state": "db.yaml: line 3"}}, "policies-not-read"),
        ({"source": {"well": True, "skipped_paths": ["shop cannot be read"]}}, "policies-not-read"),
        ({"source": {"well": True, "overridden_policies": ["x/db in a.yaml is overridden"]}}, "policy-overridden"),
        ({"source": {"well": True, "held_removals": ["NetworkPolicy x/db"]}}, "policy-removal-held"),
        ({"source": {"well": True}, "policies_with_problems": ["NetworkPolicy x/db"]}, "policy-has-problems"),
        ({"invalid_labels": [{"container": "shop/db", "problem": "no port."}]}, "policy-label-invalid"),
    ],
)
def test_check_reports_policies_that_are_not_in_force_as_written(status: dict[str, object], code: str) -> None:
    assert [finding.code for finding in npc_status_findings(status)] == [code]
