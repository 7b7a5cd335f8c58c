"""`weave policy status` reports each problem of the policy controller."""

import json
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Run
from tests.unit.cli.controller import controller
from weave.cli.policy.status import status_messages


@pytest.mark.parametrize(
    ("report", "message"),
    [
        ({"pending": ["shop/web"]}, "Closed until the API server reports the pod and its namespace: shop/web."),
        ({"reports": "no nft_log"}, "Refused packets are counted but not logged: no nft_log."),
        ({"names": {"trouble": "no queue"}}, "Problem: rules by domain name learn no addresses: no queue."),
        ({"http": {"trouble": "no haproxy"}}, "Problem: HTTP rules allow no requests: no haproxy."),
    ],
)
def test_each_problem_adds_one_message(report: dict[str, object], message: str) -> None:
    assert set(status_messages(report)) - set(status_messages({})) == {message}


def test_json_output_is_the_status_of_the_controller(run: Run, tmp_path: Path) -> None:
    with controller(tmp_path / "npc", [{"ready": True}]):
        done = run("policy", "--npc-socket", str(tmp_path / "npc"), "status", "--json")
    assert json.loads(done.stdout) == {"ready": True}


def test_an_unexpected_response_is_an_error(run: Run, tmp_path: Path) -> None:
    with controller(tmp_path / "npc", [[]]):
        done = run("policy", "--npc-socket", str(tmp_path / "npc"), "status")
    assert (done.exit_code, "sent an unexpected response" in done.stderr) == (1, True)
