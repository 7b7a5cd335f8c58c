"""`weave cluster join` refuses a join that would break the local cluster."""

from dataclasses import replace
from ipaddress import ip_network
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from weave.errors import LocalError
from weave.install import clusters, joining
from weave.mesh.handshake.reasons import RefusalReason
from weave.model.clusters import CLUSTER_ID, FREE_RANGES, Cluster

REQUEST = clusters.ClusterJoinRequest(Cluster("east", (ip_network("10.40.0.0/16"),)), ("192.0.2.1",))
NETWORK: Any = SimpleNamespace(password="", shared_options={})
REPORT: Any = {"Clusters": [{"Name": "east"}], "IPAM": {"Range": "10.40.0.0/16"}, "IPAM6": None}


@pytest.fixture
def fetch_settings(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Replace the handshake with an inviting router that has no password."""
    fetch = Mock(return_value=NETWORK)
    monkeypatch.setattr(joining, "fetch_settings", fetch)
    return fetch


def test_a_join_cannot_rename_the_cluster() -> None:
    with pytest.raises(LocalError, match="this host is in the cluster east, not west"):
        clusters.join_request(REQUEST.peer_hosts, "west", None, REPORT)


def test_a_join_can_add_a_range_but_cannot_replace_one() -> None:
    clusters.require_ranges([*REQUEST.local_cluster.ranges, ip_network("fd00::/64")], REPORT)
    with pytest.raises(LocalError, match=r"this cluster uses the range 10\.40\.0\.0/16"):
        clusters.require_ranges([ip_network("10.41.0.0/16")], REPORT)


def test_a_join_cannot_turn_off_encryption(fetch_settings: Mock) -> None:
    with pytest.raises(LocalError, match="would turn off this cluster's encryption"):
        clusters.redeem_invitation(replace(REQUEST, has_password=True), "token", Mock())


def test_a_rejoin_sends_the_cluster_id_and_refuses_a_router_without_a_cluster(fetch_settings: Mock) -> None:
    clusters.redeem_invitation(replace(REQUEST, cluster_id="1234"), "token", Mock())
    _, _, features, check = fetch_settings.call_args.args
    assert features[CLUSTER_ID] == "1234"
    assert check(SimpleNamespace(features={})) is RefusalReason.NO_CLUSTER


@pytest.mark.parametrize(("features", "message"), [({}, "offers no range"), ({FREE_RANGES: ""}, "has no free range")])
def test_a_new_site_keeps_its_token_if_no_range_is_offered(
    features: dict[str, str], message: str, fetch_settings: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(joining, "fetch_hello", lambda *_: SimpleNamespace(features=features))
    with pytest.raises(LocalError, match=message):
        clusters.redeem_invitation(replace(REQUEST, uses_inviter_offered_range=True), "token", Mock())
    fetch_settings.assert_not_called()


def test_the_inviting_router_must_send_its_network_range() -> None:
    with pytest.raises(LocalError, match="sent no --network-range"):
        clusters.cluster_options(REQUEST, NETWORK)
