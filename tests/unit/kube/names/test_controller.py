"""The agent's work for names, between an API server and a router that exist in this process."""

import json
from ipaddress import ip_address, ip_interface, ip_network

import pytest

from tests.unit.kube.cluster import CONFIG_MAPS
from tests.unit.kube.names.corefiles import K3S, KUBEADM
from tests.unit.kube.scene import Scene
from tests.unit.kube.server import Reply, until
from weave.api.control import ContainerAttachment
from weave.kube import limits
from weave.kube.names.corefile import StubZone, add_stub_zone
from weave.kube.node.clients import RouterClient

COREDNS, CUSTOM = f"{CONFIG_MAPS}/coredns", f"{CONFIG_MAPS}/coredns-custom"
DAEMON_SET = "/apis/apps/v1/namespaces/kube-system/daemonsets/weave-net"


@pytest.fixture(autouse=True)
def _fast(monkeypatch):
    for name in (
        "POLL_ROUTER_S",
        "POLL_ROUTER_READY_S",
        "POLL_RECORD_S",
        "STUB_ZONE_S",
        "STUB_ZONE_PER_NODE_S",
        "NAMES_DEBOUNCE_S",
        "NAMES_RESYNC_S",
    ):
        monkeypatch.setattr(limits, name, 0.02)


def config_map(name, **data):
    return {"metadata": {"name": name, "namespace": "kube-system", "resourceVersion": "1"}, "data": data}


@pytest.fixture
def scene(tmp_path):
    made = Scene(tmp_path)
    made.cluster.others[DAEMON_SET] = {"metadata": {"name": "weave-net"}}
    made.cluster.others[COREDNS] = config_map("coredns", Corefile=KUBEADM)
    return made


def corefile(scene):
    return scene.cluster.others[COREDNS]["data"]["Corefile"]


async def test_stub_zone_is_added_and_restored_after_a_coredns_upgrade(scene):
    async with scene.playing():
        await until(lambda: "weave.local:53 {" in corefile(scene))
        assert corefile(scene).endswith(KUBEADM)
        scene.cluster.others[COREDNS] = config_map("coredns", Corefile=KUBEADM.replace("30", "31"))
        await until(lambda: "weave.local:53 {" in corefile(scene))
    assert "weave.local:53 {" in corefile(scene), "it is restarted, not removed"


async def test_stub_zone_is_removed_on_uninstall(scene):
    async with scene.playing():
        await until(lambda: "weave.local:53 {" in corefile(scene))
        scene.cluster.others[DAEMON_SET]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert corefile(scene) == KUBEADM


@pytest.mark.slow
async def test_stub_zone_is_removed_after_the_service_account_was_deleted(scene, monkeypatch):
    """As `kubectl delete -f weave.yaml` does; the account for this was made before, and goes too."""
    roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-system/roles"
    cleanup, tokens, deleted = "Bearer cleanup", [], []

    def answer(request):
        if request.path.endswith("/serviceaccounts/weave-net-cleanup/token"):
            tokens.append(request.json)
            return Reply(value={"status": {"token": "cleanup"}})
        if request.method == "POST" and "weave-net-cleanup" in request.body.decode():
            return Reply(value=request.json)
        if request.method == "DELETE":
            deleted.append((request.path, request.headers.get("authorization")))
            return Reply(value={})
        if is_deleted and request.headers.get("authorization") != cleanup:
            return Reply(401, {})
        return scene.cluster(request)

    is_deleted = []
    monkeypatch.setattr(limits, "CLEANUP_RENEWAL_S", 0.0)

    async with scene.playing(answer):
        await until(lambda: len(tokens) > 1 and "weave.local:53 {" in corefile(scene))
        del scene.cluster.others[DAEMON_SET]
        is_deleted.append(True)
    assert corefile(scene) == KUBEADM
    assert deleted == [(f"{roles}/weave-net-cleanup", cleanup)]


async def test_stub_zone_is_removed_when_disabled(scene):
    stub = StubZone("weave.local", (ip_network("10.32.0.0/12"),), ("169.254.253.53", "169.254.253.54"))
    scene.cluster.others[COREDNS] = config_map("coredns", Corefile=add_stub_zone(KUBEADM, stub))
    scene.configure(DNS_STUB_ZONE="0")
    async with scene.playing():
        await until(lambda: corefile(scene) == KUBEADM)


async def test_a_disabled_stub_zone_needs_no_permission(scene, caplog):
    caplog.set_level("INFO")
    scene.configure(DNS_STUB_ZONE="0", UNINSTALL_HOOK="1")
    async with scene.playing(lambda request: Reply(403, {}) if request.path == COREDNS else scene.cluster(request)):
        await until(lambda: "may not edit CoreDNS" in caplog.text)
    assert "cannot update the stub zone" not in caplog.text


async def test_the_agent_leaves_the_cleanup_to_an_uninstall_hook(scene):
    scene.configure(UNINSTALL_HOOK="1")
    async with scene.playing():
        await until(lambda: "weave.local:53 {" in corefile(scene))
    assert [request.path for request in scene.cluster.asked if "rbac" in request.path or "apps" in request.path] == []


async def test_k3s_gets_a_file_of_its_own(scene):
    scene.cluster.others[COREDNS] = config_map("coredns", Corefile=K3S)
    scene.cluster.others[CUSTOM] = config_map("coredns-custom", other="a.example { }")

    async with scene.playing():
        await until(lambda: "weave.server" in scene.cluster.others[CUSTOM]["data"])
        scene.cluster.others[DAEMON_SET]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert scene.cluster.others[CUSTOM]["data"] == {"other": "a.example { }"}
    assert corefile(scene) == K3S


async def test_unparsable_corefile_is_left_unchanged_and_reported(scene, caplog):
    scene.cluster.others[COREDNS] = config_map("coredns", Corefile=".\nforward . 192.0.2.1\n")

    async with scene.playing():
        await until(lambda: any("add the lines" in str(vars(record)) for record in caplog.records))
    assert corefile(scene) == ".\nforward . 192.0.2.1\n"


def add_pod_of_shop(scene):
    scene.cluster.others["/api/v1/pods"] = [
        {
            "metadata": {
                "name": "web-0",
                "namespace": "prod",
                "resourceVersion": "1",
                "annotations": {"weave.network/name": "shop"},
            },
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        }
    ]

    scene.control.attached["c1"] = ContainerAttachment(
        "c1",
        "eth0",
        "02:00:00:00:00:01",
        (ip_interface("10.32.0.9/12"),),
        1450,
        labels={"io.kubernetes.pod.namespace": "prod", "io.kubernetes.pod.name": "web-0"},
    )


@pytest.mark.slow
async def test_names_are_registered_as_soon_as_the_router_is_ready(scene, monkeypatch):
    """Not only at the next comparison."""
    monkeypatch.setattr(limits, "NAMES_RESYNC_S", 1000.0)
    add_pod_of_shop(scene)
    scene.control.is_ready = False
    checks, is_ready = [], RouterClient.is_ready

    async def counted(router):
        checks.append(await is_ready(router))
        return checks[-1]

    monkeypatch.setattr(RouterClient, "is_ready", counted)

    async with scene.playing():
        await until(lambda: len(checks) > 9)
        assert not scene.control.names
        scene.control.is_ready = True
        await until(lambda: scene.control.names)


async def test_pods_get_their_shared_names(scene):
    add_pod_of_shop(scene)

    async with scene.playing():
        await until(lambda: scene.control.names)
    assert scene.control.names[0] == ("c1:pod", "shop.prod.weave.local.", ip_address("10.32.0.9"))


async def test_an_unready_pod_gets_its_own_name_if_its_service_publishes_unready_addresses(scene):
    add_pod_of_shop(scene)
    scene.cluster.others["/api/v1/pods"][0].update(spec={"hostname": "web-0", "subdomain": "db"}, status={})
    metadata = {"name": "db", "namespace": "prod", "resourceVersion": "1"}
    scene.cluster.others["/api/v1/services"] = [{"metadata": metadata, "spec": {"publishNotReadyAddresses": True}}]

    async with scene.playing():
        await until(lambda: scene.control.names)
    assert set(scene.control.names) == {("c1:pod", "web-0.db.prod.weave.local.", ip_address("10.32.0.9"))}


@pytest.mark.slow
async def test_services_are_synced_if_the_router_serves_the_cluster_domain(scene):
    scene.configure(DNS_CLUSTER_DOMAIN="cluster.local")
    scene.cluster.others["/apis/discovery.k8s.io"] = {"versions": [{"version": "v1beta1"}]}
    scene.cluster.others["/apis/discovery.k8s.io/v1beta1/endpointslices"] = []
    scene.cluster.others["/api/v1/services"] = [
        {"metadata": {"name": "web", "namespace": "shop", "resourceVersion": "1"}, "spec": {"clusterIP": "10.96.0.9"}}
    ]

    async with scene.playing():
        await until(lambda: scene.control.service_updates)
    message = json.loads(scene.control.service_updates[0])
    assert (message["begins"], message["ends"]) == (True, True)
    assert message["changed"][0]["addresses"] == ["10.96.0.9"]
