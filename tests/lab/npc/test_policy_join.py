"""A host that has applied a policy alone joins a network that has another policy of that name.

h2, the network: web, job, db     its policy `db` admits only web to db
h1, which joins: cache            its policy `db` admits only job to cache
"""

from pathlib import Path

import pytest

from tests.lab.mesh.test_recovery import first_host, rebuild  # noqa: F401 - a fixture
from tests.lab.npc.test_policy_set import ONLY_JOB, ONLY_WEB, admitted, apply
from tests.lab.policy import from_app, policy
from tests.lab.world import LAB, world
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.exhaustive, pytest.mark.variant]


@pytest.mark.usefixtures("first_host")
def test_a_joining_host_adopts_the_policy_of_the_network_and_keeps_its_own(tmp_path: Path) -> None:
    with world("setjoin", 2) as net:
        for number, name in enumerate(("web", "job", "db"), 1):
            net.container("h2", name, f"10.36.0.{number}/12", "--label", f"app={name}")
        apply(net, "h2", tmp_path, ONLY_WEB)
        rebuild(net, "h1")
        net.container("h1", "cache", "10.36.0.20/12", "--label", "app=cache")
        for manifest in (ONLY_JOB, policy("db", "cache", ingress=[from_app("job")])):  # more edits than the network has
            apply(net, "h1", tmp_path, manifest)

        net.lab.heal()
        net.weave("h2", "connect", str(underlay_address(1)))  # ends the backoff
        net.wait("h1", lambda report: "policy-kept-locally" in str(report), "has kept no policy", 90)
        net.until(lambda: admitted(net, "cache"), lambda names: "job" in names, "job does not reach cache", 90)
        assert (admitted(net, "db"), admitted(net, "cache")) == (["web"], ["job"])
        assert net.weave("h1", "policy", "get", "db") == net.weave("h2", "policy", "get", "db")

        net.weave("h1", "policy", "rm", "local:db")
        net.until(lambda: admitted(net, "cache"), ["web", "job"].__eq__, "the local policy stays", 90)
        assert admitted(net, "db") == ["web"]
