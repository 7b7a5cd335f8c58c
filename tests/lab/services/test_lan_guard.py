"""The LAN guard exists while a host forwards for `egress --via` or for a forwarder, also across a restart."""

import signal
import sys

import pytest

from tests.lab.services.egress_probes import CALL, OUTSIDE, PORT, probing
from tests.lab.world import LAB, world

pytestmark = [*LAB, pytest.mark.exhaustive, pytest.mark.variant]


def test_the_guard_lasts_as_long_as_its_users() -> None:
    with world("languard", 1) as net, probing(net):

        def list_table() -> str:
            return net.lab.execute("h1", "nft", "--handle", "--stateless", "list table inet weave_via").stdout

        def call_device() -> str:
            return net.lab.execute("client", sys.executable, "-ISc", CALL, "nas.weave.local", str(PORT)).stdout

        net.container("h1", "client")
        net.weave("h1", "egress", "add", "--via=h1", "--from=label:app=mail")
        net.until(list_table, lambda table: "drop_routed" in table, "the guard is missing")
        net.weave("h1", "service", "add", "nas", str(PORT), f"--to={OUTSIDE}", "--via=h1")
        net.until(call_device, bool, "the forwarder does not reach the device")
        before = list_table()
        net.lab.kill("h1", signal.SIGTERM)
        net.lab.start("h1")
        net.until(call_device, bool, "the restart breaks the forwarder")
        assert list_table() == before
        net.weave("h1", "service", "rm", "nas")
        net.until(list_table, lambda table: "drop_routed" in table and "masquerade" not in table, "SNAT stays")
        net.weave("h1", "egress", "rm", "--via=h1")
        net.until(list_table, "".__eq__, "the guard stays")
