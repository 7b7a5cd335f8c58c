"""When the further addresses of a node are dialled."""

import pytest

from weave.kube.limits import FURTHER_ADDRESSES_AFTER_S as LATER
from weave.kube.node.further_addresses import FurtherAddressPlanner
from weave.kube.node.nodes import PeerNode

VPN, PUBLIC = "100.64.0.2", "1.2.3.4"
PEERS = [PeerNode("n2", "10.0.0.2", (VPN, PUBLIC))]


def router(*, connected_to="", targets=(), has_password=True):
    row = {"State": "established", "NickName": "n2", "Address": f"{connected_to}:40000"}
    return {"Encryption": has_password, "Targets": [*targets], "Connections": [row] if connected_to else []}


@pytest.mark.parametrize(("has_password", "dialled", "reported"), [(True, [VPN, PUBLIC], []), (False, [VPN], ["n2"])])
def test_a_node_that_stays_unconnected_is_dialled_at_each_permitted_address(has_password, dialled, reported):
    planner = FurtherAddressPlanner()
    assert planner.plan(PEERS, router(has_password=has_password), 0) == []
    assert planner.plan(PEERS, router(has_password=has_password), LATER) == dialled
    assert planner.nodes_needing_password == reported


@pytest.mark.parametrize(("connected_to", "dialled"), [("10.0.0.2", []), (VPN, [VPN]), (PUBLIC, [])])
def test_a_connected_node_keeps_only_a_permitted_address_that_works(connected_to, dialled):
    planner = FurtherAddressPlanner()
    planner.plan(PEERS, router(has_password=False), 0)
    assert planner.plan(PEERS, router(connected_to=connected_to, has_password=False), LATER) == dialled
    assert not planner.nodes_needing_password
    assert not planner.has_unconnected_nodes


def test_a_restart_neither_drops_the_address_in_use_nor_adds_another():
    assert FurtherAddressPlanner().plan(PEERS, router(targets=["10.0.0.2", PUBLIC]), 0) == [PUBLIC]
