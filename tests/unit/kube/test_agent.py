"""The agent between an API server and a router that exist in this process."""

from dataclasses import replace

import pytest
import trio

from tests.unit.api.fake import ME, YOU
from tests.unit.kube.cluster import NODES
from tests.unit.kube.scene import Scene
from tests.unit.kube.server import Reply, until
from weave.kube import limits
from weave.kube.node.record.membership import add_member, encode_record, finish_takeover
from weave.kube.node.record.state_file import save_identity


@pytest.fixture(autouse=True)
def _fast(monkeypatch):
    for name in ("POLL_ROUTER_S", "POLL_ROUTER_READY_S", "POLL_RECORD_S", "CLAIM_JITTER_S", "FIRST_RETRY_S"):
        monkeypatch.setattr(limits, name, 0.02)
    monkeypatch.setattr(limits, "SETTLE_S", 0.0)


@pytest.fixture
def scene(tmp_path):
    return Scene(tmp_path)


@pytest.mark.slow
async def test_router_that_is_ready_is_brought_into_service(scene):
    async with scene.playing():
        await until(lambda: scene.control.targets == ["192.0.2.2"] and scene.ready.exists())
        assert scene.conflist.exists()
        assert scene.control.masquerade is True
        await until(lambda: scene.cluster.patches)
        name, patch = scene.cluster.patches[0]
        condition = patch["status"]["conditions"][0]
        assert (name, condition["status"], condition["reason"]) == ("n1", "False", "WeaveIsUp")
        scene.cluster.add_node("n3", "192.0.2.3")
        await until(lambda: scene.control.targets == ["192.0.2.2", "192.0.2.3"])


@pytest.mark.slow
async def test_an_unconnected_node_is_dialled_at_its_external_ip(scene, monkeypatch, caplog):
    monkeypatch.setattr(limits, "FURTHER_ADDRESSES_AFTER_S", 0.0)
    scene.control.the_report["Router"] |= {"Encryption": False, "Connections": []}
    external = [{"type": "ExternalIP", "address": address} for address in ("203.0.113.2", "1.2.3.4")]
    scene.cluster.nodes["n2"]["status"]["addresses"] += external
    async with scene.playing():
        await until(lambda: scene.control.targets == ["192.0.2.2", "203.0.113.2"])
    assert caplog.text.count("needs encryption") == 1


@pytest.mark.slow
async def test_recreated_node_gets_its_network_condition_again(scene):
    async with scene.playing():
        await until(lambda: len(scene.cluster.patches) == 1)
        scene.cluster.delete_node("n1")
        scene.cluster.add_node("n1", "192.0.2.1")
        await until(lambda: len(scene.cluster.patches) == 2)


async def test_no_pod_starts_before_the_policy_rules_are_loaded(scene):
    async with scene.playing(has_policy_table=False):
        await until(lambda: scene.control.masquerade is True)
        await until(lambda: scene.control.targets == ["192.0.2.2"])  # it is a part of the mesh all the same
        assert not scene.conflist.exists()
        scene.has_policy_table = True
        await until(scene.ready.exists)
        assert scene.conflist.exists()


@pytest.mark.parametrize("name", ["bin/weave-net", "bin/weave-ipam", "net.d/10-weave.conflist"])
async def test_deleted_cni_file_is_restored(scene, name):
    async with scene.playing():
        await until(scene.ready.exists)
        (scene.path / name).unlink()
        await until(lambda: (scene.path / name).exists() and scene.ready.exists())


@pytest.mark.parametrize("name", ["bin/weave-net", "net.d/10-weave.conflist"])
async def test_emptied_cni_file_is_restored(scene, name):
    async with scene.playing():
        await until(scene.ready.exists)
        (scene.path / name).write_bytes(b"")
        await until(lambda: (scene.path / name).read_bytes() and scene.ready.exists())


async def test_agent_is_unready_while_it_cannot_restore_a_cni_file(scene):
    async with scene.playing():
        await until(scene.ready.exists)
        scene.has_policy_table = False
        scene.conflist.unlink()
        await until(lambda: not scene.ready.exists())
        assert not scene.conflist.exists()


async def test_agent_is_unready_while_another_cni_configuration_overrides_weave(scene):
    flannel = scene.conflist.with_name("10-flannel.conflist")
    async with scene.playing():
        await until(scene.ready.exists)
        flannel.write_text('{"name": "cbr0", "plugins": [{"type": "flannel"}]}')
        await until(lambda: not scene.ready.exists())
        flannel.unlink()
        await until(scene.ready.exists)


async def test_unready_router_removes_the_ready_file_but_not_the_plugin(scene):
    async with scene.playing():
        await until(scene.ready.exists)
        scene.control.is_ready = False
        await until(lambda: not scene.ready.exists())
        assert scene.conflist.exists()
        scene.control.targets = []  # a restarted router has no targets
        scene.control.is_ready = True
        await until(lambda: scene.ready.exists() and scene.control.targets == ["192.0.2.2"])


@pytest.mark.slow
async def test_deleted_node_is_reclaimed_once_it_is_unreachable(scene, caplog):
    caplog.set_level("INFO")
    taken = []

    async def take_over(peer, *, force):
        assert force, "the machine of a deleted node may still answer probes"
        taken.append((peer, scene.cluster.record["leaving"][peer]["by"]))
        return 42

    scene.control.take_over_ranges = take_over

    async with scene.playing():
        await until(scene.ready.exists)
        scene.cluster.delete_node("n2")
        await until(lambda: any("is still reachable" in str(vars(record)) for record in caplog.records))
        assert YOU in scene.cluster.record["members"]
        scene.lose(YOU)
        await until(lambda: scene.cluster.record["leaving"] == {} and len(scene.cluster.record["members"]) == 1)
        assert taken == [(YOU, ME)]
        assert scene.cluster.record["removed"] == [YOU]


@pytest.mark.slow
async def test_the_only_node_reclaims_its_former_addresses_before_pods_can_start(scene):
    reclaimed = trio.Event()

    async def take_over(peer, *, force):
        assert (peer, force) == (YOU, True)
        reclaimed.set()
        return 42

    scene.control.take_over_ranges = take_over
    scene.cluster.delete_node("n2")
    scene.lose(YOU)
    async with scene.playing(has_policy_table=False):
        await until(reclaimed.is_set)
        assert not scene.ready.exists()


@pytest.mark.slow
async def test_an_older_record_does_not_stop_the_router(scene):
    older = add_member(replace(scene.record, members={YOU: scene.record.members[YOU]}), "02:00:00:00:00:07", "n1")
    scene.cluster.config_map["data"]["cluster"] = encode_record(older)
    async with scene.playing():
        await until(lambda: ME in scene.cluster.record["members"])
        assert not scene.control.stopped.is_set()


async def test_a_router_that_was_reset_between_two_polls_is_exposed_again(scene):
    async with scene.playing():
        await until(scene.ready.exists)
        scene.control.masquerade = None
        save_identity(scene.path, f"{YOU} {'A' * 172}")
        await until(lambda: scene.control.masquerade)


@pytest.mark.slow
async def test_the_operators_targets_outlast_changes_of_nodes_and_restarts_of_the_agent(scene):
    async with scene.playing():
        await until(lambda: scene.control.targets == ["192.0.2.2"])
        scene.control.targets += ["198.51.100.7", "192.0.2.4"]
        scene.cluster.add_node("n3", "192.0.2.3")
        scene.cluster.add_node("n4", "192.0.2.4")
        await until(lambda: "192.0.2.3" in scene.control.targets)
    for node in ("n2", "n4"):
        scene.cluster.delete_node(node)
    (scene.path / "npc.sock").unlink()
    async with scene.playing():
        await until(lambda: scene.control.targets == ["198.51.100.7", "192.0.2.4", "192.0.2.3"])


@pytest.mark.slow
@pytest.mark.parametrize("status", [401, 403])
async def test_agent_is_unready_while_the_api_server_denies_it(scene, monkeypatch, status):
    monkeypatch.setattr(limits, "DENIED_RETRY_S", 0.02)
    denials = []

    def answer(request):
        return denials[0] if denials and request.path == NODES else scene.cluster(request)

    async with scene.playing(answer):
        await until(scene.ready.exists)
        denials.append(Reply(status, {}))
        scene.cluster.add_node("n3", "192.0.2.3")  # ends the watch
        await until(lambda: not scene.ready.exists())
        denials.clear()
        scene.cluster.add_node("n4", "192.0.2.4")  # the fake opens a watch only when it has an event
        await until(scene.ready.exists)


@pytest.mark.slow
async def test_agent_that_was_removed_ends_its_router(scene):
    async with scene.playing():
        await until(scene.ready.exists)
        scene.cluster.config_map["data"]["cluster"] = encode_record(finish_takeover(scene.record, ME))
        await until(scene.control.stopped.is_set)
        assert not scene.control.wiped


@pytest.mark.slow
async def test_record_that_was_deleted_is_restored(scene):
    async with scene.playing():
        await until(scene.ready.exists)
        scene.cluster.config_map = None
        await until(lambda: scene.cluster.record is not None)
        assert tuple(scene.cluster.record["seed"]) == scene.record.ipam_seed_peers
        assert list(scene.cluster.record["members"]) == [ME]
        assert not scene.control.stopped.is_set()


@pytest.mark.slow
async def test_outage_of_the_api_server_changes_nothing(scene):
    async with scene.playing():
        await until(lambda: scene.control.targets and scene.ready.exists())
        scene.cluster.is_down = True
        scene.control.targets = []
        scene.cluster.nodes.pop("n2")
        scene.control.is_ready = False
        await until(lambda: not scene.ready.exists())
        scene.control.is_ready = True
        await until(lambda: scene.control.targets == ["192.0.2.2"] and scene.ready.exists())
