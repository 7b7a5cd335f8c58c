"""The pyroute2 adapter reads qdiscs and filters as `tc` writes them."""

from collections.abc import Iterator

import pytest

from tests.lab.world import LAB
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace as lab_namespace
from weave.net.host.namespace import namespace, run_in_netns
from weave.netlink import iproute
from weave.netlink.connection import NetlinkFailure

pytestmark = LAB


@pytest.fixture
def switch() -> Iterator[str]:
    with temporary_lab("iproute") as lab:
        name = lab_namespace(lab.name, "h1")
        kernel.add_underlay_switch(name)
        yield name


def test_qdiscs_and_filters_are_read_by_device(switch: str) -> None:
    kernel.run(*f"tc -n {switch} qdisc add dev br0 root tbf rate 1mbit burst 10k latency 10ms".split())
    kernel.run(*f"tc -n {switch} qdisc add dev br0 clsact".split())
    kernel.run(*f"tc -n {switch} filter add dev br0 egress u32 match u32 0 0 flowid 1:1".split())
    with namespace(kernel.NETNS_DIR / switch) as descriptor:
        controls = run_in_netns(descriptor, lambda: iproute.read_traffic_control(["br0", "lo", "missing"]))
    assert controls == {
        "br0": iproute.DeviceTcConfig(("tbf", "clsact"), ("egress",)),
        "lo": iproute.DeviceTcConfig(("noqueue",), ()),
    }


def test_an_error_names_the_action_and_the_device(switch: str) -> None:
    with pytest.raises(NetlinkFailure, match=r"cannot add 192\.0\.2\.1/24 to missing"):
        kernel.add_address(switch, "missing", "192.0.2.1/24")
