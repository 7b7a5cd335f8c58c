"""`--publish` and `egress add --via` with a host that is rolled back to a release without them."""

import signal
from contextlib import chdir
from pathlib import Path

import pytest

from tests.lab.releases import weave_release
from tests.lab.services.egress_probes import probing
from tests.lab.world import LAB, world
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.timeout(300)]
VIA = ("egress", "add", "--via=h1", "--from=label:app=mail")
RELEASE_WITHOUT_VIA = "66ec85b"


def test_an_older_router_is_named_and_sends_nothing_directly(tmp_path: Path) -> None:
    release, via_ip = weave_release(RELEASE_WITHOUT_VIA, tmp_path), str(underlay_address(1))
    with world("rollback", 2) as net, probing(net) as outside:
        net.weave("h2", "expose")
        net.weave("h2", *VIA)
        net.container("h2", "mail", "--default-route", "--label=app=mail")
        net.until(lambda: outside.sees("mail"), via_ip.__eq__, "the container does not use the address of h1")

        net.lab.kill("h2", signal.SIGTERM)
        with chdir(release):  # `python -m` imports from the working directory first
            net.lab.start("h2")
        net.connected("h1", "h2")
        net.container("h2", "later", "--default-route", "--label=app=mail")
        net.container("h2", "other", "--default-route")
        net.until(lambda: outside.sees("mail"), "".__eq__, "the older router does not replace the tables")
        assert not outside.sees("later")
        assert outside.sources() == {via_ip}
        net.until(lambda: outside.sees("other"), str(underlay_address(2)).__eq__, "h2 does not masquerade")

        for command in (VIA, ("service", "add", "mail", "25", "--publish=h1")):
            assert "the weave version on h2 is too old" in net.refused("h1", *command)
        assert "on h2 is too old for --via" in net.weave("h1", "egress", "ls")
