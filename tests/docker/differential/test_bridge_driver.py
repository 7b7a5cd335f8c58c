"""The bridge driver is the specification: every difference from it fails, unless `accepted.toml` lists it."""

import re
import time
import tomllib
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.docker.differential.deployment import DOCKER_VERSIONS, Deployment, deployment
from tests.docker.differential.survey import FAILS, SETTLE_S, Survey
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker", "dnsmasq"), pytest.mark.timeout(1200)]
ACCEPTED = tomllib.loads(Path(__file__).with_name("accepted.toml").read_text(encoding="utf-8"))["difference"]
CONTROLS = {
    "shop/api tcp db:7000": "shop/db sees shop/api@back",
    "shop/api resolve other.example": "lan",
    "shop/proxy resolve www.example.net": "lan",
    "shop/proxy tcp shop/db@back": FAILS,
    "lan tcp published 8002 IPv4": "shop/proxy sees lan",
    "lan udp published 8200 IPv6": "blog/web sees lan",
    "blog/db tcp lan IPv6": "lan sees host",
}
"""Results on the bridge driver. Without them, a lab in which nothing works would have no differences."""


def list_accepted_rows(line: str, situation: Collection[str]) -> list[str]:
    return [
        row["what"]
        for row in ACCEPTED
        if row.get("only") in (None, *situation) and any(re.fullmatch(pattern, line) for pattern in row["patterns"])
    ]


def compare(bridge: Deployment, weave: Deployment, *situation: str) -> set[str]:
    """Wait until only accepted differences remain, and return their rows. A probe may time out on either driver."""
    surveys = Survey(bridge), Survey(weave)
    assert surveys[0].probes.keys() == surveys[1].probes.keys()
    deadline = time.monotonic() + SETTLE_S
    rows: set[str] = set()
    unexpected: dict[str, str] | None = None
    while unexpected is None or (unexpected and time.monotonic() < deadline):
        with ThreadPoolExecutor() as pool:
            expected, actual = pool.map(Survey.observe, surveys, [unexpected] * 2)
        unexpected = {}
        for key, result in sorted(expected.items()):
            if actual[key] != result or CONTROLS.get(key, result) != result:
                line = f"{key}: {result} -> {actual[key]}"
                if accepted := list_accepted_rows(line, situation):
                    rows.update(accepted)
                else:
                    unexpected[key] = line
    if unexpected:
        pytest.fail("\n".join([f"bridge -> weave ({', '.join(situation)}):", *unexpected.values()]))
    return rows


@pytest.mark.parametrize("version", DOCKER_VERSIONS)
def test_weave_differs_from_the_bridge_driver_only_as_documented(version: str) -> None:
    with (
        deployment("diffbridge", "bridge", version) as bridge,
        deployment("diffweave", "weave", version) as weave,
        ThreadPoolExecutor() as pool,
    ):
        list(pool.map(Deployment.start, (bridge, weave)))
        rows = compare(bridge, weave, version)
        list(pool.map(Deployment.restart, (bridge, weave)))
        rows |= compare(bridge, weave, version, "restarted")
        weave.start(is_split=True)
        rows |= compare(bridge, weave, version, "split")
        weave.restart()
        rows |= compare(bridge, weave, version, "split", "restarted")
    obsolete = {row["what"] for row in ACCEPTED if row.get("only") in (None, version, "split")} - rows
    assert not obsolete, "remove these rows from accepted.toml"
