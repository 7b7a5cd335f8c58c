"""`up --move-data` on hosts in memory, where a number stands for the content of a volume or a path."""

import signal
from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.deployer.memory_hosts import Killed, MemoryWorld, service
from weave.deployer.compose.data.moves import Move, Storage, Survey, list_refusals
from weave.deployer.compose.state import EMPTY, FILLED, MISSING
from weave.errors import EnvironmentFailure, LocalError, WeaveError

DB, WEB, STORE = service("rows:/data"), service(), service(image="store")
MIXED = service("rows:/rows", "./logs:/logs", image="store")
READER = service("rows:/data:ro")
MOVED = ["a: stop db", "a: remove db", "b: start db"]


class Database:
    """Fails a start of `db` with other data than its last writes, or beside another container of it."""

    def __init__(self, memory: MemoryWorld) -> None:
        self._memory = memory
        self._tokens: dict[str, int] = {}
        memory.on_start = self._verify

    def list_hosts(self) -> list[str]:
        hosts = self._memory.hosts.values()
        return [host.name for host in hosts if "db" in host.containers and host.containers["db"].is_live]

    def write(self) -> None:
        for host in map(self._memory.hosts.get, self.list_hosts()):
            for target, source in host.containers["db"].data.items():
                self._tokens[target] = host.disk[source] = next(self._memory.serials)

    def _verify(self, name: str, tokens: dict[str, int]) -> None:
        if name == "db":
            assert self._tokens.items() <= tokens.items()
            assert sum("db" in host.containers for host in self._memory.hosts.values()) <= 1
            assert not self.list_hosts()
            self._tokens = tokens


@pytest.fixture
def memory() -> MemoryWorld:
    return MemoryWorld()


def layout_with_db(host: str, definition: dict = MIXED) -> dict:
    layout = {"a": {"web": WEB}, "b": {}, "c": {}}
    layout[host]["db"] = definition
    return layout


@pytest.mark.parametrize("definition", [DB, STORE, MIXED])
def test_a_service_moves_and_returns_and_no_copy_is_deleted(memory: MemoryWorld, definition: dict) -> None:
    database = Database(memory)
    memory.up(layout_with_db("a", definition))
    database.write()
    first_copy = set(memory.hosts["a"].disk.values())
    with pytest.raises(LocalError, match="run `weave compose up --move-data db`"):
        memory.up(layout_with_db("b", definition))
    assert memory.up(layout_with_db("b", definition), moved=["db"]) == MOVED
    assert memory.up(layout_with_db("b", definition), moved=["db"]) == []
    database.write()
    with pytest.raises(LocalError, match="is on b"):
        memory.rollback("a", "b", "c")
    assert memory.up(layout_with_db("a", definition), moved=["db"]) == ["b: stop db", "b: remove db", "a: start db"]
    assert first_copy < set(memory.hosts["a"].disk.values())


def test_a_moved_service_keeps_its_image_although_the_tag_has_moved(memory: MemoryWorld) -> None:
    memory.up({"a": {"db": DB}})
    memory.published["app"] = "newer"
    memory.up({"a": {}, "b": {"db": DB}}, moved=["db"])
    assert memory.hosts["b"].containers["db"].image_id == "app"


def test_the_data_moves_after_down(memory: MemoryWorld) -> None:
    Database(memory)
    memory.up({"a": {"db": MIXED}})
    memory.down("a")
    assert memory.up({"a": {}, "b": {"db": MIXED}}, moved=["db"]) == ["b: start db"]


def test_down_deletes_only_the_valid_volumes_and_names_what_stays(memory: MemoryWorld) -> None:
    memory.up(layout_with_db("a"))
    memory.up(layout_with_db("b"), moved=["db"])
    retired, anonymous = dict(memory.hosts["a"].disk), memory.hosts["b"].containers["db"].data["/data"]
    memory.down("a", "b", "c")
    assert {"b: the volume rows stays", "a: the retired copy rows stays"} <= set(memory.output)
    assert memory.down("a", "b", "c", volumes=True) == [f"b: delete {anonymous}", "b: delete rows"]
    assert "b: /srv/shop/logs stays" in memory.output
    assert (memory.hosts["a"].disk, list(memory.hosts["b"].disk)) == (retired, ["/srv/shop/logs"])
    assert [(place.source, place.was_filled) for place in memory.registry["b"].places] == [("./logs", False)]
    assert memory.up(layout_with_db("b")) == ["a: start web", "b: start db"]


@pytest.mark.parametrize("operations", range(12))
def test_a_repeated_deletion_of_volumes_leaves_no_place(memory: MemoryWorld, operations: int) -> None:
    memory.up({"a": {"db": DB}})
    memory.fault = (operations, Killed())
    with suppress(Killed):
        memory.down("a", volumes=True)
    memory.fault = None
    memory.down("a", volumes=True)
    assert (memory.hosts["a"].disk, memory.up({"a": {}, "b": {"db": DB}})) == ({}, ["b: start db"])


def test_the_data_follows_a_renamed_service(memory: MemoryWorld) -> None:
    memory.up({"a": {"old": DB}})
    assert memory.up({"a": {}, "b": {"db": DB}}, moved=["db"]) == ["a: stop old", "a: remove old", "b: start db"]
    assert memory.hosts["b"].disk == memory.hosts["a"].disk


@pytest.mark.parametrize("other", [DB, READER])
def test_services_that_share_a_volume_move_only_together(memory: MemoryWorld, other: dict) -> None:
    memory.up({"a": {"db": DB, "backup": other}})
    with pytest.raises(LocalError, match="backup stays on a, and also mounts rows"):
        memory.up({"a": {"backup": other}, "b": {"db": DB}}, moved=["db"])
    events = memory.up({"a": {}, "b": {"db": DB, "backup": other}}, moved=["db"])
    assert (events[:2], memory.hosts["b"].disk) == (["a: stop backup", "a: stop db"], memory.hosts["a"].disk)


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        ({"a": {"db": DB}}, {"b": {"db": DB}}, "list that host"),
        ({"a": {"db": DB}}, {"a": {}, "b": {"db": DB}, "c": {"db": DB}}, "move its data to one host"),
        ({"a": {"db": DB}}, {"a": {"db": DB}, "b": {"db": DB}}, "would start on b without its data"),
        ({"a": {"db": DB}}, {"a": {}, "b": {"db": service("other:/data")}}, "would mount other"),
        ({"a": {"db": service("./d:/d")}}, {"a": {}, "b": {"db": service("./e:/d")}}, "would mount /srv/shop/e"),
        ({"a": {"db": DB}, "b": {"db": DB}}, {"a": {}, "b": {"db": DB}}, "never merges"),
        ({"a": {"db": DB}, "b": {"db": DB}}, {"a": {}, "b": {}, "c": {"db": DB}}, "never merges"),
        ({"a": {"db": service("/mnt:/data")}}, {"a": {}, "b": {"db": service("/mnt:/data")}}, "is on a in /mnt"),
    ],
)
def test_an_ambiguous_move_changes_nothing(memory: MemoryWorld, before: dict, after: dict, message: str) -> None:
    memory.up(before)
    with pytest.raises(LocalError, match=message):
        memory.up(after, moved=["db"])
    assert memory.events == []


def test_a_rebuilt_host_has_no_data_to_move(memory: MemoryWorld) -> None:
    memory.up({"a": {"db": DB}})
    memory.rebuild("a")
    with pytest.raises(LocalError, match="a has lost the data of db in rows"):
        memory.up({"a": {}, "b": {"db": DB}}, moved=["db"])


def test_unknown_files_at_the_destination_prevent_a_move_even_with_force(memory: MemoryWorld) -> None:
    memory.up({"a": {"db": DB}})
    memory.hosts["b"].disk["rows"] = 0
    with pytest.raises(EnvironmentFailure, match="rows on b is not empty"):
        memory.up({"a": {}, "b": {"db": DB}}, moved=["db"], force=True)
    assert (memory.events, memory.hosts["b"].disk) == ([], {"rows": 0})


def test_a_forced_move_also_retires_the_old_copy(memory: MemoryWorld) -> None:
    memory.up({"a": {"db": DB}})
    memory.up({"a": {}, "b": {"db": DB}}, force=True)
    memory.up({"a": {"db": DB}, "b": {}}, moved=["db"])
    assert memory.hosts["a"].disk["rows"] == memory.hosts["b"].disk["rows"]


def test_no_other_service_starts_on_a_retired_copy(memory: MemoryWorld) -> None:
    memory.up({"a": {"db": DB, "web": WEB}})
    memory.up({"a": {"web": WEB}, "b": {"db": DB}}, moved=["db"])
    with pytest.raises(LocalError, match="web would start on a with a retired copy in rows"):
        memory.up({"a": {"web": DB}, "b": {"db": DB}})


def test_a_copy_that_differs_is_discarded_and_the_old_service_runs_again(memory: MemoryWorld) -> None:
    memory.up({"a": {"db": DB}})
    disk = memory.hosts["b"].data
    disk.receive = lambda path, _archive: disk.staged.update({path: -1})
    with pytest.raises(EnvironmentFailure, match="the copy of rows differs"):
        memory.up({"a": {}, "b": {"db": DB}}, moved=["db"])
    assert (memory.events, memory.hosts["b"].disk, disk.staged) == (["a: stop db", "a: restart db"], {}, {})


@pytest.mark.parametrize("error", [Killed(), EnvironmentFailure("lost"), KeyboardInterrupt()], ids=repr)
@pytest.mark.parametrize("final_host", ["a", "b", "c"])
def test_a_move_that_ends_at_any_step_can_be_repeated_or_abandoned(error: BaseException, final_host: str) -> None:
    for operations in count():
        memory = MemoryWorld()
        database = Database(memory)
        memory.up(layout_with_db("a"))
        database.write()
        memory.fault = (operations, error)
        with suppress(type(error)):
            memory.up(layout_with_db("b"), moved=["db"])
        has_finished, memory.fault = memory.fault[0] >= 0, None
        database.write()
        memory.up(layout_with_db(final_host), moved=["db"])
        assert database.list_hosts() == [final_host]
        if has_finished:
            assert operations > 15
            return


FAULTS = st.none() | st.tuples(st.integers(0, 30), st.sampled_from([Killed(), EnvironmentFailure("lost")]))
COMMANDS = st.sampled_from(["move", "move", "move", "up", "down", "rollback", "lose the operator's registry"])


@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(COMMANDS, st.sampled_from("abc"), FAULTS), min_size=4, max_size=12))
def test_no_sequence_of_interrupted_commands_loses_a_write(actions: list[tuple]) -> None:
    memory = MemoryWorld()
    database = Database(memory)
    memory.up(layout_with_db("a"))
    for command, host, memory.fault in [*actions, ("move", "b", None)]:
        database.write()
        with suppress(WeaveError, Killed):
            if command in ("move", "up"):
                memory.up(layout_with_db(host), moved=["db"] * (command == "move"))
            elif command in ("down", "rollback"):
                getattr(memory, command)("a", "b", "c")
            else:
                memory.registry = {}
    assert database.list_hosts() == ["b"]


@pytest.mark.parametrize("options", [{"force": True}, {"moved": ["db"]}])
def test_ctrl_c_between_two_hosts_takes_effect_after_the_start(memory: MemoryWorld, options: dict) -> None:
    memory.up({"a": {"db": DB}})
    remove = memory.hosts["a"].remove
    memory.hosts["a"].remove = lambda names, _drained, **_: (signal.raise_signal(signal.SIGINT), remove(names))
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores the signal
    try:
        with pytest.raises(KeyboardInterrupt):
            memory.up({"a": {}, "b": {"db": DB}}, **options)
    finally:
        signal.signal(signal.SIGINT, handler)
    assert memory.events[-2:] == ["a: remove db", "b: start db"]


@pytest.mark.parametrize(
    ("before", "is_refused"),
    [({"c": {}}, False), ({}, True), ({"c": {"cache": WEB}}, True), ({"c": {"db": DB}}, True)],
    ids=["seen unused", "never seen", "runs a service", "has data"],
)
def test_a_host_that_is_off_is_left_out_only_if_it_is_known_to_be_unused(memory, before: dict, is_refused) -> None:
    memory.up({"a": {"web": WEB}} | before)
    if "db" in before.get("c", ()):
        memory.up({"a": {"web": WEB}, "c": {}})
    layout = {"a": {"web": service(image="new")}, "c": {}}
    if is_refused:
        with pytest.raises(LocalError, match="add --skip-host c"):
            memory.up(layout, skip="c", unreachable=["c"])
    else:
        assert memory.up(layout, skip="c", unreachable=["c"]) == ["a: start web"]


ORIGINAL = Storage("/srv/d", FILLED, 5000, "/", 0)
VACANT = Storage("/srv/d", EMPTY, 0, "/", 5000)


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (Survey({"./d": ORIGINAL}, [("monitor", "/")]), Survey({"./d": VACANT}), ""),
        (Survey({"./d": ORIGINAL}, [("job", "/srv/d/x")]), Survey({"./d": VACANT}), "container job on a also mounts"),
        (Survey({"./d": ORIGINAL}), Survey({"./d": VACANT}, [("job", "/srv/d")]), "container job on b also mounts"),
        (Survey({"./d": ORIGINAL}, platform="x86_64"), Survey({"./d": VACANT}, platform="aarch64"), "b has aarch64"),
        (Survey({"./d": replace(ORIGINAL, has_driver=True)}), Survey({"./d": VACANT}), "has a driver or options"),
        (Survey({"./d": replace(ORIGINAL, content=MISSING)}), Survey({"./d": VACANT}), "./d is missing on a"),
        (Survey({"./d": ORIGINAL}), Survey({"./d": replace(VACANT, free_bytes=4000)}), "4.0 kB free, but needs 5.0"),
        (Survey({"./d": ORIGINAL}), Survey({"./d": replace(VACANT, mount_point="/srv/d")}), "is a mount point"),
        (Survey({"./d": ORIGINAL, "./d/x": replace(ORIGINAL, path="/mnt")}), Survey({"./d": VACANT}), "is a link"),
    ],
)
def test_refusals(old: Survey, new: Survey, reason: str) -> None:
    reasons = "".join(list_refusals(Move("b", "a", ("db",), ("db",), {"./d": "/srv/d"}), old, new))
    assert reason in reasons if reason else not reasons
