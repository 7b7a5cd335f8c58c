"""The diagnosis reads qdiscs and filters as `tc` writes them, without loading pyroute2 into the router."""

import sys
from collections.abc import Iterator

import pytest

from tests.lab.world import LAB
from weave.diagnosis.facts import TcAndXfrmState
from weave.diagnosis.gather.underlay import read_tc_and_xfrm_state
from weave.errors import EnvironmentFailure
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace as lab_namespace
from weave.net.host.namespace import namespace, run_in_netns
from weave.netlink.connection import NetlinkFailure

pytestmark = LAB


@pytest.fixture
def switch() -> Iterator[str]:
    with temporary_lab("iproute") as lab:
        name = lab_namespace(lab.name, "h1")
        kernel.add_underlay_switch(name)
        yield name


def read_devices(netns: str) -> TcAndXfrmState:
    with namespace(kernel.NETNS_DIR / netns) as descriptor:
        return run_in_netns(descriptor, lambda: read_tc_and_xfrm_state((), ["br0", "lo", "missing"]))


def test_qdiscs_and_filters_are_read_by_device(switch: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kernel.run(*f"tc -n {switch} qdisc add dev br0 root tbf rate 1mbit burst 10k latency 10ms".split())
    kernel.run(*f"tc -n {switch} qdisc add dev br0 clsact".split())
    kernel.run(*f"tc -n {switch} filter add dev br0 egress u32 match u32 0 0 flowid 1:1".split())
    monkeypatch.setitem(sys.modules, "weave.netlink.iproute", None)  # an import fails
    assert read_devices(switch) == TcAndXfrmState((("br0", "egress"),), (("br0", "tbf"),))


def test_a_failed_reader_does_not_pass_for_no_filters(switch: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kernel.run(*f"tc -n {switch} qdisc add dev br0 clsact".split())
    monkeypatch.setattr(sys, "executable", "false")
    with pytest.raises(EnvironmentFailure, match="cannot list the tc filters"):
        read_devices(switch)


def test_an_error_names_the_action_and_the_device(switch: str) -> None:
    with pytest.raises(NetlinkFailure, match=r"cannot add 192\.0\.2\.1/24 to missing"):
        kernel.add_address(switch, "missing", "192.0.2.1/24")
