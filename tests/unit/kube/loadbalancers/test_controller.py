"""The agent sends load balancer services to its router, and reports the VIP owner to the API server."""

import pytest

from tests.unit.kube.loadbalancers.endpoint_slices import a_slice, endpoint
from tests.unit.kube.loadbalancers.services import service
from tests.unit.kube.scene import Scene
from tests.unit.kube.server import Reply, until
from weave.cni.reading import JsonFields
from weave.kube import limits
from weave.kube.node.nodes import EXCLUDE_LABEL, network_unavailable_patch
from weave.traffic.load_balancers.spec import parse_service, vip_requests

SLICES = "/apis/discovery.k8s.io/v1/endpointslices"


@pytest.fixture(autouse=True)
def _fast(monkeypatch):
    for name in ("POLL_ROUTER_S", "POLL_ROUTER_READY_S", "ENDPOINTS_DEBOUNCE_S"):
        monkeypatch.setattr(limits, name, 0.02)


@pytest.fixture
def scene(tmp_path):
    made = Scene(tmp_path)
    pods = a_slice(endpoint("10.32.0.5"))
    pods["metadata"]["resourceVersion"] = "1"
    made.cluster.others |= {
        "/api/v1/services": [service("web", present=["192.168.1.50"]), service("db", type="ClusterIP")],
        "/apis/discovery.k8s.io": {"versions": [{"version": "v1"}]},
        SLICES: [pods],
    }
    return made


@pytest.mark.slow
async def test_router_learns_of_services_and_again_after_its_restart(scene):
    scene.configure(EXTERNAL_RANGE="192.168.1.50")

    async with scene.playing():
        balancers = scene.control.load_balancers
        await until(lambda: balancers.is_complete)
        [document] = balancers.told.values()
        assert (document["service"], document["nodes"]) == ("shop/web", ["n1"])
        balancers.told, balancers.is_complete = {}, False
        await until(lambda: balancers.is_complete and balancers.told)


@pytest.mark.slow
async def test_events_report_the_announcing_node_or_why_there_is_none(scene, monkeypatch):
    monkeypatch.setattr(limits, "UNANNOUNCED_S", 0.05)
    scene.configure(EXTERNAL_RANGE="192.168.1.50")
    events = []

    def script(request):
        if request.path.endswith("/events"):
            events.append(request.json)
            return Reply(value={})
        return scene.cluster(request)

    async def answer(request):
        reply = script(request)
        return reply if isinstance(reply, Reply) else await reply

    async with scene.playing(answer):
        await until(lambda: scene.control.load_balancers.is_complete)
        scene.control.load_balancers.held = ["192.168.1.50"]
        await until(lambda: events)
        scene.control.load_balancers.vacant = {"192.168.1.50": "n1: it is used by aa:bb"}
        await until(lambda: len(events) > 1)
    assert [(event["reason"], event["message"]) for event in events] == [
        ("nodeAssigned", 'announcing from node "n1" with protocol "layer2"'),
        ("AddressNotAnnounced", "no node announces 192.168.1.50 (n1: it is used by aa:bb)"),
    ]


async def test_router_drops_its_services_when_the_range_is_unset(scene):
    scene.control.load_balancers.told = {"shop/old": {}}

    async with scene.playing():
        await until(lambda: scene.control.load_balancers.is_complete)
        assert scene.control.load_balancers.told == {}


@pytest.mark.slow
@pytest.mark.parametrize(("labelled", "excluded"), [(["n1"], ("n1",)), (["n2"], ()), (["n1", "n2"], ())])
async def test_labelled_node_is_an_excluded_owner_unless_all_nodes_are_labelled(scene, labelled, excluded):
    scene.configure(EXTERNAL_POOLS="lan=192.168.1.50")
    for node in scene.cluster.nodes.values():  # otherwise n1 becomes the only node that runs weave
        node["status"]["conditions"] += network_unavailable_patch("", is_up=True)["status"]["conditions"]
    for name in labelled:
        scene.cluster.nodes[name]["metadata"]["labels"] = {EXCLUDE_LABEL: ""}

    async with scene.playing():
        await until(lambda: scene.control.load_balancers.is_complete)
    [document] = scene.control.load_balancers.told.values()
    [request] = vip_requests([parse_service(JsonFields(document))], {}).values()
    assert request.owner_policy.excluded_hosts == excluded


async def test_router_is_not_sent_a_node_ip_that_is_still_in_a_status(scene):
    scene.configure(EXTERNAL_RANGE="192.168.1.50")
    scene.cluster.add_node("n3", "192.168.1.50")

    async with scene.playing():
        await until(lambda: scene.control.load_balancers.is_complete)
    assert scene.control.load_balancers.told == {}


@pytest.mark.slow
@pytest.mark.parametrize(("node", "is_cordoned"), [("n1", True), ("n2", False)])
async def test_the_router_learns_whether_its_own_node_is_cordoned_also_without_a_pool(scene, node, is_cordoned):
    scene.cluster.nodes[node]["spec"] = {"unschedulable": True}
    async with scene.playing():
        await until(lambda: scene.control.drain.is_cordoned is not None)
    assert scene.control.drain.is_cordoned == is_cordoned
