"""Admission and retirement of flows."""

from dataclasses import replace

import pytest

from tests.unit.features.flows.cache.ports import (
    BEHIND_SLEEVE,
    DB,
    FAR,
    FAR6,
    PORTS,
    UNKNOWN,
    VTEP,
    VXLAN,
    VXLAN6,
    WEB,
    address,
    mac,
)
from weave.features.flows.cache import state
from weave.features.flows.cache.activity import BUSY_PACKETS
from weave.features.flows.cache.state import BridgedFlow, CachedFlow, FlowUsage, ForwardTarget, QdiscSnapshot
from weave.model.protocols import IPPROTO_TCP
from weave.netlink.qdiscs import Qdisc

NO_QDISCS = QdiscSnapshot.from_dump(0, [Qdisc(WEB, "noqueue")])


def flow(port: int, source: int, destination: int) -> BridgedFlow:
    return BridgedFlow(
        port, mac(source), mac(destination), address(source), address(destination), IPPROTO_TCP, 40000, 80
    )


@pytest.mark.parametrize(
    ("proposed", "target"),
    [
        (flow(WEB, WEB, DB), ForwardTarget(DB, False, None)),
        (flow(WEB, WEB, FAR), ForwardTarget(VXLAN, True, VTEP)),
        (flow(VXLAN, FAR, WEB), ForwardTarget(WEB, False, VTEP)),
        (flow(WEB, WEB, FAR6), ForwardTarget(VXLAN6, True, PORTS.vtep_by_mac[mac(FAR6)])),
    ],
)
def test_a_flow_between_known_endpoints_is_admitted(proposed: BridgedFlow, target: ForwardTarget) -> None:
    assert state.find_forward_target(proposed, target.egress_ifindex, PORTS, NO_QDISCS) == target


@pytest.mark.parametrize(
    ("proposed", "egress"),
    [
        pytest.param(flow(WEB, WEB, DB), VXLAN, id="flooded to the tunnel"),
        pytest.param(flow(WEB, WEB, FAR), DB, id="flooded to another container"),
        pytest.param(flow(WEB, WEB, UNKNOWN), VXLAN, id="unknown MAC"),
        pytest.param(flow(WEB, WEB, FAR)._replace(destination=address(UNKNOWN)), VXLAN, id="to an external address"),
        pytest.param(flow(VXLAN, FAR, WEB)._replace(source=address(UNKNOWN)), WEB, id="from an external address"),
        pytest.param(flow(WEB, WEB, DB)._replace(source=address(UNKNOWN)), DB, id="routed by the container"),
        pytest.param(flow(WEB, WEB, BEHIND_SLEEVE), VXLAN6, id="sleeve"),
        pytest.param(flow(WEB, WEB, WEB), WEB, id="hairpin"),
        pytest.param(flow(VXLAN, FAR, FAR6), VXLAN6, id="transit"),
    ],
)
def test_other_flows_are_not_admitted(proposed: BridgedFlow, egress: int) -> None:
    assert state.find_forward_target(proposed, egress, PORTS, NO_QDISCS) is None


@pytest.mark.parametrize("qdisc", [Qdisc(WEB, "ingress"), Qdisc(VXLAN, "tbf")])
def test_a_flow_through_a_port_with_a_qdisc_is_not_admitted(qdisc: Qdisc) -> None:
    assert state.find_forward_target(flow(WEB, WEB, FAR), VXLAN, PORTS, QdiscSnapshot.from_dump(0, [qdisc])) is None


def test_a_flow_is_retired_when_it_closes_slows_down_or_moves() -> None:
    new = CachedFlow(flow(WEB, WEB, FAR), ForwardTarget(VXLAN, True, VTEP), 0)
    swept, busy = replace(new, packets_at_last_sweep=7), FlowUsage(packets=7 + BUSY_PACKETS)
    assert not state.should_evict(new, FlowUsage(), PORTS, NO_QDISCS)
    assert not state.should_evict(swept, busy, PORTS, NO_QDISCS)
    assert state.should_evict(swept, FlowUsage(packets=8), PORTS, NO_QDISCS)
    assert state.should_evict(swept, busy._replace(is_closed=1), PORTS, NO_QDISCS)
    assert state.should_evict(swept, busy, PORTS, QdiscSnapshot.from_dump(1, []))
    assert state.should_evict(swept, busy, replace(PORTS, vtep_by_mac={mac(FAR): bytes([192, 0, 2, 3])}), NO_QDISCS)
