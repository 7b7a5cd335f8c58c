"""The model says what the docs say, and the verdict notices each way in which a result can differ."""

from dataclasses import replace

import pytest

from tests.system import verdict
from tests.system.invariants import growth
from tests.system.known_failures import KnownFailure
from tests.system.matrix import Case, Cell, Client, Event, Phase, Setup, Target, Traffic
from tests.system.model import Outcome, Source, expect
from tests.system.replies import Reply
from tests.system.verdict import Verdict, disagreement, evaluate, evaluate_check, may_retry, mismatch

RIGHT = Reply("web2", Source.CLIENT)
TIMEOUT = Reply(error="timeout")


def case(
    client: Client = Client.LAN,
    target: Target = Target.ARP_VIP,
    traffic: Traffic = Traffic.GET,
    event: Event = Event.NONE,
    phase: Phase = Phase.NEW,
    backend: int | None = 2,
    **setup: bool,
) -> Case:
    return Case(Setup(**setup), event, Cell(client, target, traffic, 4, backend, phase))  # type: ignore[arg-type]


@pytest.fixture
def known(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the known failures with one: every cell fails if there is an egress rule."""
    monkeypatch.setattr(verdict, "KNOWN_FAILURES", [KnownFailure("egress", lambda case: case.setup.egress)])


@pytest.mark.parametrize(
    ("given", "outcome"),
    [
        (case(), Outcome.ANSWER),
        (case(Client.C2, Target.SERVICE, policy=True), Outcome.NO_ANSWER),
        (case(Client.REMOTE, traffic=Traffic.UDP, policy=True), Outcome.NO_ANSWER),
        (case(Client.C1, Target.ADDRESS, Traffic.POST, http_rules=True), Outcome.FORBIDDEN),
        (case(Client.C1, Target.ADDRESS, second_subnet=True), Outcome.NO_ANSWER),
        (case(Client.C2, Target.ADDRESS, second_subnet=True), Outcome.ANSWER),
        (case(Client.C1, Target.SERVICE, second_subnet=True), Outcome.NO_ANSWER),
        (case(Client.C1, Target.BGP_VIP, second_subnet=True), Outcome.ANSWER),
        (case(Client.C1, Target.BGP_VIP, second_subnet=True, policy=True), Outcome.NO_ANSWER),
        (case(target=Target.PORT_AT_ARP_VIP, backend=None), Outcome.RESET),
        (case(event=Event.PARTITION), Outcome.ANSWER),
        (case(Client.C1, Target.SERVICE, event=Event.PARTITION), Outcome.ANY),
        (case(Client.C2, Target.SERVICE, event=Event.PARTITION, backend=1, policy=True), Outcome.NO_ANSWER),
        (case(Client.C4, Target.NAME, second_cluster=True), Outcome.ANSWER),
        (case(Client.C4, Target.NAME, second_cluster=True, policy=True), Outcome.NO_ANSWER),
        (case(Client.C4, Target.ADDRESS, second_cluster=True, second_subnet=True), Outcome.NO_ANSWER),
        (case(Client.C2, Target.NAME, backend=4, second_cluster=True, policy=True), Outcome.ANSWER),
        (case(Client.C2, Target.NAME, event=Event.REMOVE, backend=4, second_cluster=True), Outcome.ANSWER),
    ],
)
def test_outcome_of_a_new_connection(given: Case, outcome: Outcome) -> None:
    assert expect(given).outcome is outcome


@pytest.mark.parametrize(
    ("event", "outcome"),
    [
        (Event.RESTART, Outcome.ANSWER),
        (Event.FLUSH, Outcome.ANSWER),
        (Event.DRAIN, Outcome.ANSWER),
        (Event.EXIT, Outcome.RESET),
        (Event.REMOVE, Outcome.RESET),
        (Event.REBOOT, Outcome.ANY),
    ],
)
def test_outcome_of_an_open_connection(event: Event, outcome: Outcome) -> None:
    assert expect(case(traffic=Traffic.STREAM, event=event, phase=Phase.OPEN)).outcome is outcome


@pytest.mark.parametrize(
    ("given", "source"),
    [
        (case(), Source.CLIENT),
        (case(target=Target.ADDRESS), Source.BRIDGE),
        (case(Client.C2, Target.MASQUERADE, backend=None), Source.CLIENT_HOST),
        (case(Client.C1, Target.EGRESS, backend=None, egress=True), Source.EGRESS_IP),
    ],
)
def test_source_that_the_server_sees(given: Case, source: Source) -> None:
    assert expect(given).source is source


def test_a_udp_flow_moves_to_the_spare_within_the_time_of_the_health_check() -> None:
    right = expect(case(traffic=Traffic.UDP, event=Event.EXIT, phase=Phase.OPEN))
    assert (right.servers, right.within_s) == ({"spare2"}, 2.5)


@pytest.mark.parametrize("reply", [TIMEOUT, replace(RIGHT, server="web1"), replace(RIGHT, source=Source.BRIDGE)])
def test_one_wrong_reply_fails_a_cell(reply: Reply) -> None:
    assert mismatch(case(), (RIGHT,)) is None
    assert mismatch(case(), (RIGHT, reply))


def test_an_answer_fails_a_denied_cell() -> None:
    denied = case(Client.C2, policy=True)
    assert mismatch(denied, (TIMEOUT,)) is None
    assert mismatch(denied, (RIGHT,)) == "expected no answer, got an answer from web2"


@pytest.mark.usefixtures("known")
def test_a_failure_names_its_cell_and_a_known_failure_is_strict() -> None:
    found = Verdict()
    evaluate(
        {case(docker=True): (TIMEOUT,), case(egress=True): (TIMEOUT,), case(Client.H3, egress=True): (RIGHT,)}, found
    )
    assert found.known == {"egress": 1}
    assert found.failures[0] == (
        "lan → external IP by ARP, backend on h2, short TCP, IPv4, docker on: expected an answer, got a timeout"
    )
    assert "passes, so narrow or remove" in found.failures[1]


@pytest.mark.parametrize(
    ("client", "reply", "is_retried"),
    [
        pytest.param(Client.C1, TIMEOUT, True, id="no answer"),
        pytest.param(Client.C1, RIGHT, True, id="the draining backend"),
        pytest.param(Client.C1, Reply("web1", Source.CLIENT), False, id="another service's backend"),
        pytest.param(Client.C1, Reply("web2", Source.BRIDGE), False, id="a wrong source"),
        pytest.param(Client.C2, RIGHT, False, id="a denied client"),
    ],
)
def test_only_a_missing_or_late_answer_is_retried(client: Client, reply: Reply, is_retried: bool) -> None:
    drained = case(client, Target.SERVICE, event=Event.DRAIN, policy=True)
    assert mismatch(drained, (reply,))
    assert may_retry(drained, (reply,)) == is_retried


def test_plain_weave_check_is_ok_exactly_when_all_cells_are_right() -> None:
    assert evaluate_check("ok", Event.NONE, []) is None
    assert evaluate_check("broken", Event.NONE, [case()]) is None
    assert evaluate_check("ok", Event.NONE, [case()]) == "says ok although packets are lost"
    assert evaluate_check("doubt", Event.NONE, []) == "says doubt although every cell is right"
    assert evaluate_check("ok", Event.POWER_LOSS, []) == "says ok although a host is unreachable"


@pytest.mark.parametrize(
    ("state", "reply", "agrees"),
    [
        ("ok", RIGHT, True),
        ("broken", RIGHT, False),
        ("an error", RIGHT, False),
        ("broken", TIMEOUT, True),
        ("ok", TIMEOUT, False),
        ("doubt", TIMEOUT, False),
    ],
)
def test_the_check_of_a_cell_must_agree_with_its_packets(state: str, reply: Reply, agrees: bool) -> None:
    assert (disagreement(state, (reply,)) is None) == agrees


def test_only_lasting_growth_counts() -> None:
    low, high = ({"MiB of memory": 60, "threads": 4, "file descriptors": count} for count in (30, 50))
    assert not list(growth([low, low, high, high, high, low]))
    assert list(growth([low, low, low, low, high, high])) == ["the router of h1 grew from 30 to 50 file descriptors"]
