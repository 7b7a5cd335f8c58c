"""The list/watch machine: single steps, then a server that misbehaves at random and a follower that must not notice."""

import json
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from weave.kube import limits
from weave.kube.failure import ApiFailure
from weave.kube.reflector import (
    CACHED,
    InitialListDone,
    ListRequest,
    ObjectDeleted,
    ObjectUpserted,
    Reflector,
    ResourceVersionCheck,
    WaitUntil,
    WatchHealth,
    WatchRequest,
)


def thing(name, version, namespace="x"):
    return {"metadata": {"name": name, "namespace": namespace, "resourceVersion": str(version)}}


def page(*items, version="9", more=""):
    return {"metadata": {"resourceVersion": version, **({"continue": more} if more else {})}, "items": list(items)}


def event(kind, value):
    return json.dumps({"type": kind, "object": value}).encode()


def deltas(changes):
    return [each for each in changes if not isinstance(each, WatchHealth)]


def states(changes):
    return [each.is_healthy for each in changes if isinstance(each, WatchHealth)]


def failure(status, retry_after=0.0):
    return ApiFailure("asking", status, "no", retry_after)


def machine(**options):
    return Reflector("things", Random(1), **options)


def following(*items, **options):
    made = machine(**options)
    made.handle_page(page(*items), 0.0)
    made.handle_watch_opened(0.0)
    return made


def test_list_is_asked_for_in_pages_and_then_watched_from_its_version():
    made = machine()
    assert made.next_action == ListRequest(limits.PAGE_OBJECTS, "", CACHED)
    assert deltas(made.handle_page(page(thing("a", 1), more="next"), 0.0)) == [ObjectUpserted("x/a", thing("a", 1))]
    assert made.next_action == ListRequest(limits.PAGE_OBJECTS, "next")
    assert deltas(made.handle_page(page(thing("b", 2), version="7"), 0.0)) == [
        ObjectUpserted("x/b", thing("b", 2)),
        InitialListDone(),
    ]
    assert isinstance(made.next_action, WatchRequest)
    assert made.next_action.resource_version == "7"


def test_watch_outlives_what_it_asked_for_by_a_grace():
    action = following().next_action
    low, high = limits.WATCH_S
    assert low <= action.server_timeout_s <= high
    assert action.client_timeout_s > action.server_timeout_s


def test_events_change_what_is_there_and_move_the_version():
    made = following(thing("a", 1))
    assert made.handle_watch_line(event("ADDED", thing("b", 10)), 1.0) == [ObjectUpserted("x/b", thing("b", 10))]
    assert made.handle_watch_line(event("MODIFIED", thing("a", 11)), 1.0) == [ObjectUpserted("x/a", thing("a", 11))]
    assert made.handle_watch_line(event("DELETED", thing("a", 12)), 1.0) == [ObjectDeleted("x/a")]
    assert made.handle_watch_line(event("BOOKMARK", {"metadata": {"resourceVersion": "20"}}), 1.0) == []
    made.handle_watch_closed(400.0)
    assert made.next_action.resource_version == "20"


def test_duplicates_are_delivered_once():
    made = following(thing("a", 1))
    assert made.handle_watch_line(event("ADDED", thing("a", 1)), 1.0) == []
    made.handle_watch_line(event("DELETED", thing("a", 2)), 1.0)
    assert made.handle_watch_line(event("DELETED", thing("a", 2)), 1.0) == []


@pytest.mark.parametrize("line", [b"{", b"[" * 5000, b"\xff\xfe", b'{"type":"ADDED","object":{"metadata":{"na'])
def test_line_that_cannot_be_read_may_have_been_a_change_so_all_is_listed_again(line):
    made = following(thing("a", 1))
    assert made.handle_watch_line(line, 1.0) == []
    assert made.skipped_object_count == 1
    made.end_backoff()
    assert isinstance(made.next_action, ListRequest)


@pytest.mark.parametrize(
    "line",
    [
        b"[]",
        b"7",
        b'"x"',
        b'{"type":"ADDED"}',
        b'{"type":"ADDED","object":{}}',
        b'{"type":"NEW","object":{}}',
        b'{"type":7}',
        b'{"type":"ADDED","object":{"metadata":{"name":"a"}}}',
    ],
)
def test_garbage_is_skipped_and_counted(line):
    made = following(thing("a", 1))
    assert made.handle_watch_line(line, 1.0) == []
    assert made.skipped_object_count == 1
    assert isinstance(made.next_action, WatchRequest)


def test_watch_that_ends_at_its_time_is_followed_by_the_next_at_once():
    made = following()
    made.handle_watch_line(event("BOOKMARK", {"metadata": {"resourceVersion": "20"}}), 1.0)
    made.handle_watch_closed(made.next_action.server_timeout_s)
    assert made.next_action.resource_version == "20"


@pytest.mark.parametrize("has_event", [False, True])
def test_watch_without_events_or_cut_short_is_followed_by_a_comparison(has_event):
    made = following()
    if has_event:
        made.handle_watch_line(event("ADDED", thing("a", 10)), 1.0)
    made.handle_watch_closed(50.0 if has_event else made.next_action.server_timeout_s)
    assert made.next_action == ResourceVersionCheck()
    made.handle_version_check(page(version="30"), 400.0)
    assert made.next_action.resource_version == ("10" if has_event else "9")


def test_resource_version_rollback_causes_a_relist():
    made = following(thing("a", 1), thing("b", 2))
    made.handle_failure(failure(None), 10.0)
    made.end_backoff()
    assert made.next_action == ResourceVersionCheck()
    made.handle_version_check(page(version="8"), 20.0)
    assert made.next_action == ListRequest(limits.PAGE_OBJECTS, "")
    assert deltas(made.handle_page(page(thing("a", 1), version="8"), 20.0)) == [ObjectDeleted("x/b"), InitialListDone()]
    assert made.next_action.resource_version == "8"


@pytest.mark.parametrize(
    ("answer", "step"), [({}, WaitUntil), (page(version="v-9"), ListRequest), (page(version="9"), WatchRequest)]
)
def test_comparison_needs_a_version(answer, step):
    made = following()
    made.handle_watch_closed(1000.0)
    made.handle_version_check(answer, 1000.0)
    assert isinstance(made.next_action, step)


def test_watches_that_end_at_once_are_paused_longer_each_time():
    made, now, delays = following(), 0.0, []
    for _ in range(12):
        made.handle_watch_opened(now)
        made.handle_watch_closed(now)
        delays.append(made.next_action.until - now)
        now = made.next_action.until
        made.end_backoff()
    assert delays[-1] > 10 * delays[0]
    assert max(delays) <= limits.MAX_RETRY_S


def test_what_was_deleted_while_away_is_found_by_the_next_list():
    made = following(thing("a", 1), thing("b", 2))
    made.handle_watch_line(event("BOOKMARK", {"metadata": {"resourceVersion": "20"}}), 1.0)
    made.handle_failure(failure(410), 1.0)
    assert made.next_action == ListRequest(limits.PAGE_OBJECTS, "")
    assert deltas(made.handle_page(page(thing("b", 2), thing("c", 3)), 2.0)) == [
        ObjectUpserted("x/c", thing("c", 3)),
        ObjectDeleted("x/a"),
        InitialListDone(),
    ]


def test_outdated_as_an_event_lists_again():
    made = following(thing("a", 1))
    made.handle_watch_line(event("MODIFIED", thing("a", 3)), 1.0)
    made.handle_watch_line(event("ERROR", {"kind": "Status", "code": 410, "message": "too old"}), 1.0)
    assert isinstance(made.next_action, ListRequest)


def test_server_that_calls_everything_outdated_is_not_hammered():
    made, now, asked = machine(), 0.0, 0
    while now < 60.0:
        match made.next_action:
            case ListRequest():
                asked += 1
                made.handle_page(page(), now)
            case WatchRequest():
                made.handle_failure(failure(410), now)
            case WaitUntil(until):
                now = until
                made.end_backoff()
    assert asked < 15


def test_expired_continue_token_restarts_the_list_then_disables_pagination():
    made, now = machine(), 0.0
    for _ in range(limits.MAX_STALE_PAGES):
        assert made.next_action.limit == limits.PAGE_OBJECTS
        made.handle_page(page(thing("a", 1), more="next"), now)
        made.handle_failure(failure(410), now)
        now = made.next_action.until
        made.end_backoff()
    assert made.next_action == ListRequest(0, "")
    assert deltas(made.handle_page(page(thing("b", 2)), now)) == [
        ObjectUpserted("x/b", thing("b", 2)),
        ObjectDeleted("x/a"),
        InitialListDone(),
    ]


def test_failed_page_is_retried_with_the_same_token():
    made = machine()
    made.handle_page(page(thing("a", 1), more="next"), 0.0)
    made.handle_failure(failure(None), 0.0)
    made.end_backoff()
    assert made.next_action == ListRequest(limits.PAGE_OBJECTS, "next")
    assert ObjectDeleted("x/a") not in made.handle_page(page(thing("b", 2)), 1.0)


@pytest.mark.parametrize(
    ("status", "times"),
    [(400, 1), (500, limits.MAX_PAGE_FAILURES), (403, limits.MAX_PAGE_FAILURES), (None, limits.MAX_PAGE_FAILURES)],
)
def test_rejected_or_failing_page_restarts_the_list(status, times):
    made = machine()
    made.handle_page(page(thing("a", 1), more="next"), 0.0)
    for _ in range(times):
        assert made.next_action == ListRequest(limits.PAGE_OBJECTS, "next")
        assert True not in states(made.handle_failure(failure(status), 0.0))
        made.end_backoff()
    assert made.next_action == ListRequest(limits.PAGE_OBJECTS, "")
    assert deltas(made.handle_page(page(thing("b", 2)), 1.0)) == [
        ObjectUpserted("x/b", thing("b", 2)),
        ObjectDeleted("x/a"),
        InitialListDone(),
    ]


@pytest.mark.parametrize(
    ("status", "size"), [(400, 0), (500, 0), (503, limits.PAGE_OBJECTS), (None, limits.PAGE_OBJECTS)]
)
def test_server_that_fails_every_continuation_is_asked_for_all_in_one_piece_unless_it_is_overloaded(status, size):
    made = machine()
    for _ in range(limits.MAX_STALE_PAGES):
        made.handle_page(page(thing("a", 1), more="next"), 0.0)
        while made.next_action != ListRequest(made.next_action.limit, ""):
            made.handle_failure(failure(status), 0.0)
            made.end_backoff()
    assert made.next_action == ListRequest(size, "")


def test_failures_of_pages_that_come_in_the_end_do_not_add_up():
    made = machine()
    for number in range(2 * limits.MAX_PAGE_FAILURES):
        made.handle_page(page(more=f"{number}"), 0.0)
        made.handle_failure(failure(500), 0.0)
        made.end_backoff()
        assert made.next_action == ListRequest(limits.PAGE_OBJECTS, f"{number}")


def test_first_page_that_is_refused_is_asked_for_again():
    made = machine()
    made.handle_failure(failure(400), 0.0)
    made.end_backoff()
    assert made.next_action == ListRequest(limits.PAGE_OBJECTS, "", CACHED)


@pytest.mark.parametrize("status", [429, 503, 500, 504, None])
def test_retry_after_is_obeyed_within_bounds(status):
    made = following()
    made.handle_failure(failure(status, 17.0), 100.0)
    assert 117.0 <= made.next_action.until <= 130.0
    made.handle_failure(failure(status, 1e9), 100.0)
    assert made.next_action.until <= 100.0 + 2 * limits.MAX_RETRY_AFTER_S


@pytest.mark.parametrize("status", [401, 403])
def test_denial_of_the_first_request_is_retried_soon(status):
    made = machine()
    made.handle_failure(failure(status), 0.0)
    assert made.next_action.until <= limits.FIRST_RETRY_S


@pytest.mark.parametrize("status", [401, 403])
def test_denial_is_reported_once_and_retried_slowly(status):
    made = following()
    made.handle_watch_opened(0.0)
    made.handle_watch_line(event("ADDED", thing("a", 20)), 0.0)
    assert states(made.handle_failure(failure(status), 0.0)) == [False]
    assert made.next_action.until >= limits.DENIED_RETRY_S
    made.end_backoff()
    assert states(made.handle_failure(failure(status), 60.0)) == []
    made.end_backoff()
    assert states(made.handle_watch_opened(120.0)) == [True]


def test_kind_that_is_not_installed_counts_as_empty_and_is_polled():
    made = machine(may_be_absent=True)
    assert deltas(made.handle_failure(failure(404), 0.0)) == [InitialListDone()]
    assert isinstance(made.next_action, WaitUntil)
    made.end_backoff()
    assert deltas(made.handle_failure(failure(404), 60.0)) == []
    made.end_backoff()
    assert deltas(made.handle_page(page(thing("a", 1)), 120.0)) == [
        ObjectUpserted("x/a", thing("a", 1)),
        InitialListDone(),
    ]
    assert deltas(made.handle_failure(failure(404), 130.0)) == []
    made.end_backoff()
    assert deltas(made.handle_failure(failure(404), 190.0)) == [ObjectDeleted("x/a"), InitialListDone()]


def test_kind_that_is_removed_after_its_objects_is_missed_at_once():
    made = following(thing("a", 1), may_be_absent=True)
    made.handle_watch_opened(1.0)
    made.handle_watch_line(event("DELETED", thing("a", 2)), 2.0)
    assert [
        state.is_kind_absent for state in made.handle_failure(failure(404), 3.0) if isinstance(state, WatchHealth)
    ] == [True]


def test_kind_that_vanishes_with_its_objects_is_believed_when_asked_again():
    made = following(thing("a", 1), may_be_absent=True)
    assert states(made.handle_failure(failure(404), 0.0)) == [False]
    made.end_backoff()
    assert deltas(made.handle_page(page(thing("a", 1)), 60.0)) == [InitialListDone()]
    assert deltas(made.handle_failure(failure(404), 120.0)) == []


def after_outage(made, outage_s, starting_s, says):
    """Let the server be away, then say something while it starts; return when all is listed and watched again."""
    now, ends = 100.0, 100.0 + outage_s
    made.handle_watch_closed(now)
    while now < 1000.0:
        action = made.next_action
        if isinstance(action, WaitUntil):
            now = action.until
            made.end_backoff()
        elif now < ends:
            made.handle_failure(failure(None), now)
        elif now < ends + starting_s:
            made.handle_failure(failure(says), now)
        elif isinstance(action, ListRequest):
            made.handle_page(page(thing("a", 1), thing("new", 50), version="60"), now)
            return now - ends
        elif isinstance(action, ResourceVersionCheck):
            made.handle_version_check(page(version="60"), now)
        else:
            made.handle_watch_opened(now)
            made.handle_watch_line(event("ERROR", {"code": 410}), now)
    raise AssertionError("nothing is listed")


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("outage_s", [1.0, 25.0, 600.0])
@pytest.mark.parametrize(
    ("starting_s", "says"), [(0.0, None), (3.0, 403), (3.0, 401), (3.0, 404), (3.0, 503), (3.0, 410)]
)
def test_changes_are_seen_soon_after_an_outage(seed, outage_s, starting_s, says):
    made = Reflector("things", Random(seed), may_be_absent=True)
    made.handle_page(page(thing("a", 1)), 0.0)
    made.handle_watch_opened(0.0)
    assert after_outage(made, outage_s, starting_s, says) < 12.0


def test_starting_server_that_misses_a_kind_deletes_no_objects():
    made, now = following(thing("a", 1), may_be_absent=True), 100.0
    made.handle_failure(failure(None), now)
    while now < 120.0:
        now = made.next_action.until
        made.end_backoff()
        assert deltas(made.handle_failure(failure(404), now)) == []


def test_kind_that_must_be_there_keeps_what_it_had_where_it_is_not_found():
    made = following(thing("a", 1))
    assert deltas(made.handle_failure(failure(404), 0.0)) == []


def test_server_restored_from_a_backup_is_believed():
    made = following(thing("a", 900))
    made.handle_failure(failure(504), 0.0)
    made.end_backoff()
    made.handle_failure(failure(410), 0.0)
    if isinstance(made.next_action, WaitUntil):
        made.end_backoff()
    assert deltas(made.handle_page(page(thing("a", 5), version="6"), 1.0)) == [
        ObjectUpserted("x/a", thing("a", 5)),
        InitialListDone(),
    ]
    assert made.next_action.resource_version == "6"


def test_pages_that_are_too_large_are_asked_for_in_smaller_ones():
    made, sizes = machine(), []
    for _ in range(8):
        made.handle_failure(failure(413), 0.0)
        made.end_backoff()
        sizes.append(made.next_action.limit)
    assert sizes[:2] == [limits.PAGE_OBJECTS, limits.PAGE_OBJECTS // 4], "a cache sends all at once"
    assert sizes[-1] == 1


@pytest.mark.parametrize("answer", [None, [], "x", {"items": 7}, {"items": []}, {"metadata": 3, "items": [4]}])
def test_invalid_list_is_retried(answer):
    made = machine()
    assert InitialListDone() not in made.handle_page(answer, 0.0)
    assert isinstance(made.next_action, WaitUntil)


# --- a server that misbehaves -------------------------------------------------------------------------------------


class Server:
    """Objects with versions, a log of events that is cut now and then, and bad days."""

    def __init__(self, rng):
        self.rng, self.version, self.objects, self.log, self.oldest = rng, 1, {}, [], 0

    def change(self):
        name = self.rng.choice("abcdef")
        self.version += 1
        known = name in self.objects
        if known and self.rng.random() < 0.4:
            del self.objects[name]
            self.log.append((self.version, event("DELETED", thing(name, self.version))))
        else:
            self.objects[name] = thing(name, self.version)
            self.log.append((self.version, event("MODIFIED" if known else "ADDED", self.objects[name])))
        if self.rng.random() < 0.1:
            self.oldest, self.log = self.version, []

    def page(self, action):
        names = sorted(self.objects)
        start = int(action.continue_token or 0)
        chosen = names[start : start + 2]
        more = str(start + 2) if start + 2 < len(names) else ""
        return page(*(self.objects[name] for name in chosen), version=str(self.version), more=more)


def play(server, made, follower, is_flaky, now):
    """Perform the actions of the state machine, with injected faults."""

    def take(changes):
        for change in changes:
            match change:
                case ObjectUpserted(key, value):
                    follower[key] = value
                case ObjectDeleted(key):
                    del follower[key]

    action = made.next_action
    match action:
        case WaitUntil(until):
            made.end_backoff()
            return max(now, until)
        case ListRequest():
            pages_change = action.continue_token and server.rng.random() < 0.2
            take(
                made.handle_failure(failure(server.rng.choice([410, 500, None, 429, 403])), now)
                if is_flaky or pages_change
                else made.handle_page(server.page(action), now)
            )
        case ResourceVersionCheck():
            take(
                made.handle_failure(failure(503), now)
                if is_flaky
                else made.handle_version_check(page(version=str(server.version)), now)
            )
        case WatchRequest(version):
            if int(version) < server.oldest:
                take(made.handle_failure(failure(410), now))
                return now
            take(made.handle_watch_opened(now))
            for at, line in server.log:
                if at > int(version) and made.next_action is action:
                    if is_flaky and server.rng.random() < 0.3:
                        take(
                            made.handle_watch_line(server.rng.choice([b"garbage", event("ERROR", {"code": 410})]), now)
                        )
                        continue
                    take(made.handle_watch_line(line, now))
            if made.next_action is action:
                take(made.handle_watch_closed(now + server.rng.choice([0, 300])))
    return now


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.integers(0, 1 << 32))
def test_follower_ends_with_what_the_server_has_whatever_happened(seed):
    rng = Random(seed)
    server, made, follower, now = Server(rng), Reflector("things", rng), {}, 0.0
    for _ in range(80):
        if not made.next_action or not getattr(made.next_action, "continue_token", ""):
            server.change()  # the pages of one list are of one moment, as the API server's are
        now = play(server, made, follower, rng.random() < 0.3, now)
    made.handle_failure(failure(410), now)
    while not isinstance(made.next_action, WatchRequest):
        now = play(server, made, follower, False, now)
    assert {key: value["metadata"] for key, value in follower.items()} == {
        f"x/{name}": value["metadata"] for name, value in server.objects.items()
    }
