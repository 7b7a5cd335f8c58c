"""The agent sends the networks of pods to the router, and reports their interfaces to the API server."""

import json

import pytest

from tests.unit.kube.scene import Scene
from tests.unit.kube.server import Reply, until
from weave.api.control import SecondaryInterfaceAttachment
from weave.cni.selections import NETWORKS
from weave.kube import limits
from weave.kube.networks.controller import CRD, STATUS
from weave.kube.resource import CUSTOM_RESOURCE_DEFINITIONS, NETWORK_DEFINITIONS
from weave.model.containers.labels import MAX_LABELS

KINDS, DEFINITIONS = CUSTOM_RESOURCE_DEFINITIONS.path(), NETWORK_DEFINITIONS.path()
LAN = {
    "metadata": {"namespace": "shop", "name": "lan", "resourceVersion": "1"},
    "spec": {"config": json.dumps({"type": "macvlan"})},
}
SHOP = {"metadata": {"name": "shop", "resourceVersion": "1"}}
NO_LABELS = {"pod": {}, "namespace": {}}


def a_pod(name, **annotations):
    return {
        "metadata": {
            "namespace": "shop",
            "name": name,
            "uid": f"1-{name}",
            "resourceVersion": "1",
            "annotations": annotations,
        }
    }


@pytest.fixture(autouse=True)
def _fast(monkeypatch):
    for name in ("POLL_ROUTER_S", "POLL_ROUTER_READY_S", "POLL_RECORD_S", "NAMES_RESYNC_S", "NAMES_DEBOUNCE_S"):
        monkeypatch.setattr(limits, name, 0.02)


@pytest.fixture
def scene(tmp_path):
    made = Scene(tmp_path)
    made.cluster.others |= {
        "/api/v1/pods": [a_pod("web", **{NETWORKS: "lan"}), a_pod("db")],
        DEFINITIONS: [LAN],
        "/api/v1/namespaces": [SHOP],
    }
    return made


@pytest.mark.slow
async def test_router_learns_of_each_pod_and_again_after_its_restart(scene):
    async with scene.playing():
        pods = scene.control.pod_interfaces
        await until(lambda: len(pods.told) == 2)
        assert pods.told["shop/db"] == {"pod": "shop/db", "uid": "1-db", "labels": NO_LABELS}
        [interface] = pods.told["shop/web"]["interfaces"]
        assert (interface["interface"], interface["network"], pods.is_used) == ("net1", "shop/lan", True)
        pods.told, pods.is_complete = {}, False
        await until(lambda: len(pods.told) == 2)


@pytest.mark.slow
async def test_interfaces_are_written_back_to_pods_that_select_networks(scene):
    patches = {}

    def script(request):
        if request.method == "PATCH" and "/pods/" in request.path:
            patches[request.path] = request.json["metadata"]["annotations"][STATUS]
            return Reply(value={})
        return scene.cluster(request)

    scene.control.secondary_interfaces.made = [
        SecondaryInterfaceAttachment("c1", "net1", "shop/lan", "", ("192.0.2.5/24",), f"shop/{name}")
        for name in ("web", "db")
    ]
    async with scene.playing(script):
        await until(lambda: patches)
    [(path, status)] = patches.items()
    assert path == "/api/v1/namespaces/shop/pods/web/status"
    assert json.loads(status)[0]["ips"] == ["192.0.2.5"]


@pytest.mark.slow
async def test_missing_crd_is_created(scene):
    created = []

    def script(request):
        if request.path == KINDS:
            created.append(request.json)
            scene.cluster.others[DEFINITIONS] = [LAN]
            return Reply(201, request.json)
        return scene.cluster(request)

    del scene.cluster.others[DEFINITIONS]
    async with scene.playing(script):
        await until(lambda: scene.control.pod_interfaces.told.get("shop/web", {}).get("interfaces"))
    assert created == [json.loads(json.dumps(CRD))]


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["multus", "option"])
async def test_only_the_weave_annotations_apply_with_multus_or_when_networks_are_disabled(scene, reason):
    annotations = {"weave.network/egress": "192.168.1.60", "weave.network/subnet": "10.40.0.0/24"}
    scene.cluster.others["/api/v1/namespaces"] = [{"metadata": {**SHOP["metadata"], "annotations": annotations}}]
    if reason == "multus":
        (scene.path / "net.d").mkdir()
        (scene.path / "net.d" / "00-multus.conf").write_text('{"type": "multus-shim"}')
    else:
        scene.configure(NETWORKS="0")
    async with scene.playing():
        await until(lambda: scene.control.pod_interfaces.is_complete)
        assert scene.control.pod_interfaces.is_used
        assert scene.control.pod_interfaces.told["shop/web"] == {
            "pod": "shop/web",
            "uid": "1-web",
            "labels": NO_LABELS,
            "own": {
                "ipam": {"subnet": "10.40.0.0/24"},
                "args": {"cni": {"labels": [{"key": "weave.network/egress", "value": "192.168.1.60"}]}},
            },
        }


@pytest.mark.slow
async def test_pod_is_not_reported_before_its_namespace_is_known(scene):
    scene.cluster.others["/api/v1/namespaces"] = []
    async with scene.playing():
        await until(lambda: scene.control.pod_interfaces.is_complete)
        assert scene.control.pod_interfaces.told == {}


@pytest.mark.slow
async def test_unreadable_definitions_delay_only_the_pods_that_select_networks(scene):
    async with scene.playing(lambda request: Reply(403, {}) if request.path == DEFINITIONS else scene.cluster(request)):
        await until(lambda: scene.control.pod_interfaces.is_complete)
        assert list(scene.control.pod_interfaces.told) == ["shop/db"]


@pytest.mark.slow
async def test_label_changes_reach_the_router_and_stay_during_an_api_server_outage(scene):
    pods, namespaces, cluster = "/api/v1/pods", "/api/v1/namespaces", scene.cluster
    events, failed = {pods: [], namespaces: []}, []

    async def watch(path, version):
        await until(lambda: events[path][version - 1 :] or cluster.is_down)
        if cluster.is_down:
            failed.append(path)
            return Reply(503, {})
        return Reply(pieces=tuple(events[path][version - 1 :]))

    def script(request):
        if request.path not in events:
            return cluster(request)
        if "watch" in request.query:
            return watch(request.path, int(request.query["resourceVersion"]))
        return Reply(
            value={
                "metadata": {"resourceVersion": str(len(events[request.path]) + 1)},
                "items": cluster.others[request.path],
            }
        )

    def relabel(path, value, labels):
        changed = {"metadata": {**value["metadata"], "labels": labels, "resourceVersion": str(len(events[path]) + 2)}}
        cluster.others[path] = [changed]
        events[path].append(json.dumps({"type": "MODIFIED", "object": changed}).encode() + b"\n")

    def sent():
        return scene.control.pod_interfaces.told.get("shop/db", {}).get("labels")

    async with scene.playing(script):
        relabel(pods, a_pod("db"), {f"key{number}": "" for number in range(MAX_LABELS + 1)})
        await until(lambda: sent() == {"namespace": {}})
        relabel(pods, a_pod("db"), {"app": "db"})
        relabel(namespaces, SHOP, {"team": "a"})
        last = {"pod": {"app": "db"}, "namespace": {"team": "a"}}
        await until(lambda: sent() == last)
        cluster.is_down = True
        await until(lambda: set(failed) == {pods, namespaces})
        scene.control.pod_interfaces.told, scene.control.pod_interfaces.is_complete = {}, False
        await until(lambda: sent() == last)
