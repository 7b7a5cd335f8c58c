"""Nodes that come to their place: the shell of `joining`, with real state files and an API server in this process."""

import shutil
from contextlib import asynccontextmanager

import pytest
import trio

from tests.unit.api.fake import YOU
from tests.unit.kube.cluster import FakeCluster
from tests.unit.kube.server import AUTHORITY, serving, until
from weave.api.members import Member
from weave.errors import LocalError
from weave.kube import limits
from weave.kube.client import open_client
from weave.kube.config import ApiConfig
from weave.kube.node.member_sync import load_members, save_members
from weave.kube.node.nodes import IDENTITY_ANNOTATION
from weave.kube.node.options import parse_options
from weave.kube.node.record import registration
from weave.kube.node.record.registration import register_node
from weave.kube.node.record.state_file import load_membership


@pytest.fixture(autouse=True)
def _fast(monkeypatch):
    monkeypatch.setattr(registration, "RETRY_S", 0.02)


def options_for(path, node, **environ):
    return parse_options(["router", "--state-dir", str(path / node)], {"NODE_NAME": node, **environ})


@asynccontextmanager
async def asking(cluster):
    async with serving(cluster) as server, open_client(ApiConfig(server.url, AUTHORITY), "tests") as client:
        yield client


@pytest.mark.slow
async def test_nodes_that_start_together_and_one_that_comes_later_get_one_division(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "BOOTSTRAP_WAIT_S", 600.0)  # on a busy machine, n1 would start without n2
    cluster, seeds = FakeCluster(), {}
    cluster.add_node("n1", "192.0.2.1")
    cluster.add_node("n2", "192.0.2.2")

    async def reconcile(client, node):
        seeds[node] = await register_node(options_for(tmp_path, node), client)

    async with asking(cluster) as client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reconcile, client, "n1")
            nursery.start_soon(reconcile, client, "n2")
        cluster.add_node("n3", "192.0.2.3")
        await reconcile(client, "n3")
    assert len(set(seeds.values())) == 1
    assert len(seeds["n1"]) == 2
    assert {member["node"] for member in cluster.record["members"].values()} == {"n1", "n2", "n3"}
    assert load_membership(tmp_path / "n3").ipam_seed_peers == seeds["n1"]
    published = {name: node["metadata"]["annotations"][IDENTITY_ANNOTATION] for name, node in cluster.nodes.items()}
    members = load_members(tmp_path / "n3")
    assert all(f"{members[name].peer} {members[name].public_key}" == published[name] for name in ("n1", "n2"))
    assert published["n3"].startswith(load_membership(tmp_path / "n3").peer_name)


@pytest.mark.slow
async def test_member_starts_without_the_api_server_and_a_new_node_waits(tmp_path, monkeypatch):
    cluster = FakeCluster()
    cluster.add_node("n1", "192.0.2.1")

    async with asking(cluster) as client:
        seed = await register_node(options_for(tmp_path, "n1"), client)
        save_members(tmp_path / "n1", {"n3": Member("n3", YOU, "key", (), is_ready=True)})
        cluster.is_down = True
        monkeypatch.setattr(limits, "OFFLINE_START_S", 0.0)
        assert await register_node(options_for(tmp_path, "n1"), client) == seed
        assert load_members(tmp_path / "n1") == {"n3": Member("n3", YOU, "key", (), is_ready=False)}
        asked = len(cluster.asked)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(register_node, options_for(tmp_path, "n2"), client)
            await until(lambda: len(cluster.asked) > asked + 3)
            nursery.cancel_scope.cancel()
        assert load_membership(tmp_path / "n2").ipam_seed_peers == ()


@pytest.mark.slow
async def test_state_of_another_router_and_another_range_are_for_a_person_to_decide(tmp_path):
    cluster = FakeCluster()
    cluster.add_node("n1", "192.0.2.1")
    (tmp_path / "n2").mkdir()
    (tmp_path / "n2" / "weave.db").touch()

    async with asking(cluster) as client:
        await register_node(options_for(tmp_path, "n1"), client)
        with pytest.raises(LocalError, match="weave reset"):
            await register_node(options_for(tmp_path, "n2"), client)
        with pytest.raises(LocalError, match="same range"):
            await register_node(options_for(tmp_path, "n1", IPALLOC_RANGE="10.40.0.0/16"), client)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("environ", "error"),
    [
        ({"IPALLOC_RANGE": "198.51.100.0/24"}, "198.51.100.2, an address of the node n2"),
        ({"WEAVE_MTU": "large"}, "--mtu.*no range yet"),
        ({"CLUSTER_NAME": "west", "NETWORK_RANGE": "10.128.0.0/9"}, "--network-range"),
    ],
)
async def test_refused_options_are_not_recorded(tmp_path, monkeypatch, environ, error):
    monkeypatch.setattr(limits, "BOOTSTRAP_WAIT_S", 0.0)
    cluster = FakeCluster()
    cluster.add_node("n1", "192.0.2.1")
    cluster.add_node("n2", "198.51.100.2")
    async with asking(cluster) as client:
        with pytest.raises(LocalError, match=error):
            await register_node(options_for(tmp_path, "n1", **environ), client)
        assert cluster.record is None
        assert await register_node(options_for(tmp_path, "n1", IPALLOC_RANGE="10.244.0.0/16"), client)


@pytest.mark.slow
async def test_a_node_that_would_not_start_does_not_become_a_member(tmp_path):
    cluster = FakeCluster()
    cluster.add_node("n1", "192.0.2.1")
    async with asking(cluster) as client:
        await register_node(options_for(tmp_path, "n1"), client)
        with pytest.raises(LocalError, match="recorded the range already"):
            await register_node(options_for(tmp_path, "n2", WEAVE_MTU="large"), client)
    assert [member["node"] for member in cluster.record["members"].values()] == ["n1"]


@pytest.mark.slow
async def test_a_copied_disk_joins_as_a_new_peer_and_never_starts_offline(tmp_path, monkeypatch):
    async def wipe_files(options, *, restarts_pods):
        assert restarts_pods
        shutil.rmtree(options.state_dir)

    monkeypatch.setattr(registration, "wipe_router", wipe_files)  # the real one would change this machine's kernel
    monkeypatch.setattr(limits, "OFFLINE_START_S", 0.0)
    cluster = FakeCluster()
    cluster.add_node("n1", "192.0.2.1")
    async with asking(cluster) as client:
        await register_node(options_for(tmp_path, "n1"), client)
        original = load_membership(tmp_path / "n1").peer_name
        shutil.copytree(tmp_path / "n1", tmp_path / "n2")
        cluster.add_node("n2", "192.0.2.2")
        cluster.is_down, asked = True, len(cluster.asked)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(register_node, options_for(tmp_path, "n2"), client)
            await until(lambda: len(cluster.asked) > asked + 3)
            cluster.is_down = False
    members = {peer: member["node"] for peer, member in cluster.record["members"].items()}
    assert members == {original: "n1", load_membership(tmp_path / "n2").peer_name: "n2"}
