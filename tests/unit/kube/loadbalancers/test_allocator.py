"""Agents assign addresses through an API server that exists in this process."""

from contextlib import asynccontextmanager
from random import Random

import pytest
import trio

from tests.unit.kube.loadbalancers.cluster import RECORDS, SERVICES, ServiceCluster
from tests.unit.kube.loadbalancers.endpoint_slices import a_slice, endpoint
from tests.unit.kube.loadbalancers.services import addresses, service
from tests.unit.kube.node_objects import node
from tests.unit.kube.server import AUTHORITY, serving, until
from weave.kube import limits
from weave.kube.client import open_client
from weave.kube.config import ApiConfig
from weave.kube.informer import Informer
from weave.kube.loadbalancers.allocator import standby_delay_s
from weave.kube.loadbalancers.assignment import IpAssignment
from weave.kube.loadbalancers.controller import LoadBalancerController
from weave.kube.loadbalancers.record import KEY, encode_allocations
from weave.kube.node.nodes import NodeView, read_node
from weave.kube.node.options import parse_options
from weave.kube.reflector import InitialListDone, ObjectUpserted


@pytest.fixture(autouse=True)
def _fast(monkeypatch):
    for name in ("POLL_ROUTER_S", "POLL_RECORD_S", "FIRST_RETRY_S", "ALLOCATOR_DELAY_S"):
        monkeypatch.setattr(limits, name, 0.02)
    monkeypatch.setattr(limits, "EVENT_BURST", 1000)


class NoRouter:
    async def is_ready(self):
        return False


@pytest.fixture
def cluster():
    return ServiceCluster()


@asynccontextmanager
async def playing(cluster, *agents, external_range="192.168.1.50-192.168.1.52"):
    """Run the part of these nodes' agents that assigns addresses."""
    nodes = Informer(read_node)
    await nodes.apply([*(ObjectUpserted(name, node(name)) for name in agents), InitialListDone()])
    async with serving(cluster) as server, trio.open_nursery() as nursery:
        for name in agents:
            nursery.start_soon(_agent, server.url, name, nodes, external_range)
        yield nodes
        nursery.cancel_scope.cancel()


async def _agent(url, name, nodes, external_range):
    options = parse_options(["agent"], {"NODE_NAME": name, "EXTERNAL_RANGE": external_range})
    async with open_client(ApiConfig(url, AUTHORITY), "tests") as client:
        await LoadBalancerController(options, client, Random(1), NoRouter(), nodes).run()


async def test_service_gets_an_address_and_an_event_and_loses_it_with_its_type(cluster):
    cluster.put(service("web"))

    async with playing(cluster, "n1"):
        await until(lambda: cluster.addresses("web") == ["192.168.1.50"])
        await until(lambda: cluster.messages("web", "IPAllocated") == ['Assigned IP ["192.168.1.50"]'])
        cluster.put({**cluster.services["web"], "spec": {"type": "ClusterIP"}})
        await until(lambda: cluster.addresses("web") == [] and cluster.assigned == {})


async def test_service_that_gets_none_has_an_event_with_the_cause_until_one_is_free(cluster):
    cluster.put(service("web", created="1"))
    cluster.put(service("late", created="2"))

    async with playing(cluster, "n1", external_range="192.168.1.50"):
        await until(lambda: cluster.messages("late", "AllocationFailed"))
        [message] = cluster.messages("late", "AllocationFailed")
        assert message.startswith('Failed to allocate IP for "shop/late": no IPv4 address is free')
        cluster.delete("web")
        await until(lambda: cluster.addresses("late") == ["192.168.1.50"])


@pytest.mark.slow
async def test_concurrent_agents_never_allocate_an_ip_twice(cluster):
    async with playing(cluster, "n1", "n2", "n3"):
        for number in range(12):
            cluster.put(service(f"s{number}", created=str(number)))
            await trio.sleep(0.01)
        await until(lambda: len(cluster.assigned or {}) == 3)
        await until(lambda: sum(bool(cluster.addresses(name)) for name in cluster.services) == 3)
    assert len(cluster.shown) == len({address for _, address in cluster.shown}) == 3


async def test_stale_cache_does_not_release_an_allocated_ip(cluster):
    """A service that the watch has not delivered yet."""
    cluster.put(service("web"))

    def another_is_faster():
        new = service("new", present=["192.168.1.50"])
        cluster.services["new"] = new  # no event
        cluster.record = {
            "metadata": {"resourceVersion": "7"},
            "data": {KEY: encode_allocations({"shop/new": IpAssignment("uid-new", addresses("192.168.1.50"))})},
        }

    cluster.before_write = another_is_faster

    async with playing(cluster, "n1"):
        await until(lambda: cluster.addresses("web") == ["192.168.1.51"])
    assert cluster.shown == {("web", "192.168.1.51")}


async def test_record_that_is_lost_is_made_again_from_the_services(cluster):
    cluster.put(service("web", present=["192.168.1.52"]))
    cluster.record = {"metadata": {"resourceVersion": "1"}, "data": {KEY: "no JSON"}}

    async with playing(cluster, "n1"):
        await until(lambda: cluster.assigned == {"shop/web": IpAssignment("uid-web", addresses("192.168.1.52"))})
    assert cluster.addresses("web") == ["192.168.1.52"]


async def test_service_deleted_while_the_record_is_written_does_not_crash_the_agent(cluster):
    """This happens when `kubectl delete -f` removes several services."""
    cluster.put(service("one", created="1"))
    cluster.put(service("two", created="2"))
    requests = []

    async def respond(request):
        requests.append(request.path)
        if request.path == RECORDS and "two" in cluster.services:
            cluster.delete("two")
            requests.clear()
            await until(lambda: SERVICES in requests)  # the agent has processed the deletion, and watches again
        return await cluster(request)

    async with playing(respond, "n1"):
        await until(lambda: cluster.addresses("one") == ["192.168.1.50"] and list(cluster.assigned) == ["shop/one"])


async def test_address_of_another_class_is_skipped_and_its_service_is_not_modified(cluster):
    cluster.put(service("other", loadBalancerClass="example.com/other", present=["192.168.1.50"]))
    cluster.put(service("web"))

    async with playing(cluster, "n1"):
        await until(lambda: cluster.addresses("web"))
    assert (cluster.shown, cluster.addresses("other")) == ({("web", "192.168.1.51")}, ["192.168.1.50"])


async def test_unsupported_annotations_of_other_load_balancers_get_a_warning(cluster):
    ignored = ["io.cilium/lb-mode", "kube-vip.io/egress", "metallb.io/typo", "service.cilium.io/type"]
    others = ["example.com/a", "metallb.io/allow-shared-ip", "metallb.io/ip-allocated-from-pool"]
    cluster.put(service("web", annotations=dict.fromkeys(ignored + others, "x")))

    async with playing(cluster, "n1"):
        await until(lambda: cluster.messages("web", "UnsupportedAnnotation"))
    [message] = cluster.messages("web", "UnsupportedAnnotation")
    assert message.endswith(f"ignores them: {', '.join(ignored)}")


async def test_service_loses_an_ip_that_a_node_takes(cluster):
    cluster.put(service("web"))

    async with playing(cluster, "n1") as nodes:
        await until(lambda: cluster.addresses("web") == ["192.168.1.50"])
        taken = node("n2", ("InternalIP", "192.168.1.50"), ("ExternalIP", "192.168.1.51"))
        await nodes.apply([ObjectUpserted("n2", taken)])
        await until(lambda: cluster.addresses("web") == ["192.168.1.52"])


async def test_ip_of_the_api_server_is_never_allocated(cluster):
    api_server = a_slice(endpoint("192.168.1.50"), of="kubernetes")
    api_server["metadata"] |= {"namespace": "default", "resourceVersion": "1"}
    cluster.slices.append(api_server)
    cluster.put(service("static", loadBalancerIP="192.168.1.50"))
    cluster.put(service("web"))

    async with playing(cluster, "n1"):
        await until(lambda: cluster.messages("static", "AllocationFailed"))
    assert cluster.messages("static", "AllocationFailed")[0].endswith("192.168.1.50: the API server uses the IP")
    assert cluster.shown == {("web", "192.168.1.51")}


def node_views(**ready):
    return {name: NodeView(name, name, (), is_ready=is_ready, runs_weave=True) for name, is_ready in ready.items()}


def test_first_ready_nodes_assign_addresses_one_after_the_other():
    all_of = node_views(a=False, b=True, c=True, d=True, e=True)
    assert [standby_delay_s(name, all_of) for name in "abcde"] == [
        None,
        0,
        limits.ALLOCATOR_DELAY_S,
        2 * limits.ALLOCATOR_DELAY_S,
        None,
    ]


def test_without_a_ready_node_the_first_ones_try():
    assert standby_delay_s("a", node_views(a=False, b=False)) == 0
    assert standby_delay_s("a", {}) is None


def test_nodes_without_weave_do_not_allocate():
    virtual = {name: NodeView(name, name, (), is_ready=True, runs_weave=False) for name in "abc"}
    nodes = virtual | node_views(d=True)
    assert [standby_delay_s(name, nodes) for name in "abcd"] == [None, None, None, 0]
