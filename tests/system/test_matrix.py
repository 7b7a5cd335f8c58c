"""One small lab, and a test of the runner. `python -m tests.system` runs the labs that cover all pairs."""

import os
import signal
import socket
import threading

import pytest

from tests.lab.world import LAB
from tests.system.deployment import deployment
from tests.system.matrix import Event, Setup
from tests.system.plan import DEFAULT_SEED, Scenario, parse_setup, replay_command
from tests.system.runner import GRACE_S, Runner, run
from tests.system.verdict import Verdict

TIMEOUT_S = 1200
"""A lab whose cells fail waits for the deadline of each."""
QUICK_SETTINGS = "sleeve same_lan policy strict_rp_filter forward_drop oldest_nft second_cluster"
QUICK_EVENTS = (Event.NONE, Event.KILL, Event.DRAIN, Event.SHUTDOWN)
"""The only lab of `make test` takes little CPU time, and runs on every kernel."""
LEAK_S = 5

pytestmark = [
    *LAB,
    pytest.mark.matrix,
    pytest.mark.timeout(TIMEOUT_S),
    # weave.lab starts the policy controllers as daemons, and kills them with the lab
    pytest.mark.filterwarnings(r"ignore:subprocess \d+ is still running:ResourceWarning"),
]


def test_quick_lab() -> None:
    selection = f"--setup {QUICK_SETTINGS} --events {' '.join(QUICK_EVENTS)}"
    verdict = run(Scenario(parse_setup(QUICK_SETTINGS.split()), QUICK_EVENTS))
    if verdict.failures:
        pytest.fail(verdict.describe_failures(replay_command(DEFAULT_SEED, selection)), pytrace=False)
    if verdict.known:
        pytest.xfail(f"{verdict.known.total()} of {verdict.cells} cells: {'; '.join(sorted(verdict.known))}")


@pytest.mark.exhaustive
def test_a_transient_leak_fails_the_lab() -> None:
    def failures() -> list[str]:
        verdict = Verdict()
        Runner(site, verdict, GRACE_S, "c2 → container address.*h1, short TCP, IPv4", False).step(Event.NONE)
        return verdict.failures

    with deployment(Setup(policy=True)) as site:
        assert failures() == []
        with socket.socket(socket.AF_UNIX) as api:
            api.connect(str(site.lab.npc_socket("h1")))
            npc_pid = api.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
        os.kill(npc_pid, signal.SIGSTOP)
        site.underlay.run("h1", "nft", "insert rule inet weave-npc stage-ingress accept")
        repair = threading.Timer(LEAK_S, os.kill, (npc_pid, signal.SIGCONT))
        repair.start()
        during_leak = failures()
        repair.join()
        assert any("got an answer from web1" in failure for failure in during_leak), during_leak
