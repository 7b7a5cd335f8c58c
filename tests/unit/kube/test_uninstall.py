"""`weave-kube uninstall` and `uninstall-node`, against an API server in this process."""

import json
from ipaddress import ip_network

import pytest
import trio

from tests.unit.kube.cluster import CONFIG_MAPS
from tests.unit.kube.names.corefiles import KUBEADM
from tests.unit.kube.scene import Scene
from tests.unit.kube.server import AUTHORITY, Reply, serving, until
from weave.errors import EnvironmentFailure
from weave.kube import limits
from weave.kube.client import open_client
from weave.kube.config import ApiConfig
from weave.kube.names.corefile import StubZone, add_stub_zone
from weave.kube.node import uninstall
from weave.kube.node.cni.cni_install import CniPaths, install
from weave.kube.node.options import ADDRESSES, parse_options
from weave.kube.node.record import registration

DAEMON_SETS = "/apis/apps/v1/namespaces/kube-system/daemonsets"
SERVICES = "/api/v1/namespaces/shop/services"
COREDNS, RECORD = f"{CONFIG_MAPS}/coredns", f"{CONFIG_MAPS}/weave-load-balancers"


def service(uid, *addresses):
    return {
        "metadata": {"uid": uid, "resourceVersion": "1"},
        "status": {"loadBalancer": {"ingress": [{"ip": address} for address in addresses]}},
    }


@pytest.fixture
def scene(tmp_path):
    made = Scene(tmp_path)
    stub = StubZone("weave.local", (ip_network("10.32.0.0/12"),), ADDRESSES[4])
    record = {"shop/web": "u1 192.0.2.50", "shop/recreated": "u2 192.0.2.51", "shop/deleted": "u3 192.0.2.52"}
    made.cluster.others |= {
        f"{DAEMON_SETS}/weave-uninstall": {
            "status": {"observedGeneration": 1, "numberReady": 2, "desiredNumberScheduled": 2}
        },
        COREDNS: {
            "metadata": {"name": "coredns", "resourceVersion": "1"},
            "data": {"Corefile": add_stub_zone(KUBEADM, stub)},
        },
        RECORD: {"metadata": {"resourceVersion": "1"}, "data": {"addresses": json.dumps(record)}},
        f"{SERVICES}/web": service("u1", "192.0.2.50", "198.51.100.1"),
        f"{SERVICES}/web/status": {},
        f"{SERVICES}/recreated": service("other", "192.0.2.51"),
    }
    install(CniPaths(tmp_path / "weave-net", tmp_path / "bin", tmp_path / "net.d"), hairpin=True, portmap_versions=None)
    return made


@pytest.fixture
def modules(monkeypatch):
    """Record the modules that would change this machine's kernel, instead of running them."""
    run = []

    async def record(arguments):
        run.append(" ".join(arguments[:2]))

    for module in (uninstall, registration):
        monkeypatch.setattr(module, "run_python_module", record)
    return run


async def run(scene, command, *flags, conflicts=0):
    path = scene.path
    options = parse_options(
        [command, *flags, "--state-dir", str(path), "--cni-bin", str(path / "bin"), "--cni-conf", str(path / "net.d")],
        {"NODE_NAME": "n1"},
    )

    def answer(request):
        nonlocal conflicts
        if request.method == "PUT" and conflicts:
            conflicts -= 1
            return Reply(409, {})
        if request.method != "DELETE":
            return scene.cluster(request)
        scene.cluster.asked.append(request)
        return Reply(404 if request.path == RECORD else 200, {})

    async with serving(answer) as server, open_client(ApiConfig(server.url, AUTHORITY), "tests") as client:
        await (uninstall.uninstall_cluster if command == "uninstall" else uninstall.uninstall_node)(options, client)


def requests(scene, method):
    return [request for request in scene.cluster.asked if request.method == method]


async def test_only_the_ips_that_weave_assigned_are_removed(scene):
    await run(scene, "uninstall", "--external-ips")
    assert [(request.path, request.json["status"]) for request in requests(scene, "PATCH")] == [
        (f"{SERVICES}/web/status", {"loadBalancer": {"ingress": [{"ip": "198.51.100.1"}]}})
    ]
    assert scene.cluster.others[COREDNS]["data"]["Corefile"] == KUBEADM
    assert requests(scene, "DELETE") == []


async def test_the_stub_zone_removal_is_retried_until_it_succeeds(scene):
    await run(scene, "uninstall", conflicts=limits.REMOVAL_ATTEMPTS)
    assert scene.cluster.others[COREDNS]["data"]["Corefile"] == KUBEADM


async def test_a_purge_deletes_the_records(scene):
    await run(scene, "uninstall", "--purge")
    assert [request.path for request in requests(scene, "DELETE")] == [f"{CONFIG_MAPS}/weave-net", RECORD]


async def test_a_late_node_fails_the_uninstall_after_the_cluster_is_cleaned(scene, monkeypatch):
    monkeypatch.setattr(limits, "UNINSTALL_NODES_S", 0.1)
    scene.cluster.others[f"{DAEMON_SETS}/weave-uninstall"]["status"]["numberReady"] = 1
    with pytest.RaisesGroup(
        pytest.RaisesExc(EnvironmentFailure, match="incomplete"), allow_unwrapped=True, flatten_subgroups=True
    ):
        await run(scene, "uninstall")
    assert scene.cluster.others[COREDNS]["data"]["Corefile"] == KUBEADM


@pytest.mark.parametrize("command", ["uninstall", "uninstall-node"])
async def test_nothing_is_removed_while_weave_is_installed(scene, modules, caplog, command):
    scene.cluster.others[f"{DAEMON_SETS}/weave-net"] = {"metadata": {}}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, scene, command, "--purge", "--external-ips")
        await until(lambda: any("still installed" in str(vars(record)) for record in caplog.records))
        nursery.cancel_scope.cancel()
    assert {request.method for request in scene.cluster.asked} == {"GET"}
    assert (modules, scene.conflist.exists()) == ([], True)


async def test_a_node_keeps_its_datapath_and_state_by_default(scene, modules):
    await run(scene, "uninstall-node")
    assert modules == ["weave.router.uninstall"]
    assert (scene.conflist.exists(), (scene.path / "kubernetes.json").exists()) == (False, True)


async def test_a_purge_removes_the_policy_rules_last(scene, modules):
    await run(scene, "uninstall-node", "--purge")
    assert modules == ["weave.router.uninstall", "weave.router --wipe", "weave.npc --wipe"]
    assert [*scene.path.glob("bin/*"), *scene.path.glob("net.d/*"), *scene.path.glob("*.json")] == []
