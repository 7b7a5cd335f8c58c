"""The backends of a ClusterIP, according to the Service and its EndpointSlices."""

from typing import Any

import pytest

from tests.unit.diagnosis.kube_objects import CLUSTER_IP, OTHER, POD, endpoint, kube_service, service_object
from tests.unit.kube.server import Reply, Request, asking
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.diagnosis.kubernetes.api_reader import read_services
from weave.diagnosis.kubernetes.services import resolve_cluster_ip
from weave.diagnosis.trace.path import ANY_FLOW
from weave.model.addresses import ip_address


@pytest.mark.parametrize(
    ("slices", "ports"),
    [
        ([endpoint(), endpoint(OTHER, 9090)], {POD: 8080, OTHER: 9090}),
        ([endpoint(), endpoint(OTHER, ready=False, serving=True), endpoint("fd00::1")], {POD: 8080}),
        ([endpoint(ready=False), endpoint(OTHER, ready=False, serving=True)], {OTHER: 8080}),
        ([endpoint(), endpoint("db.example"), {"endpoints": [7], "ports": None}], {POD: 8080}),
    ],
)
def test_the_backends_are_those_that_kube_proxy_uses(slices: list[Any], ports: dict[str, int]) -> None:
    server = resolve_cluster_ip(kube_service(*slices), ip_address(CLUSTER_IP), ANY_FLOW, "h1")
    assert isinstance(server, VirtualServer)
    assert {str(backend): server.backend_port(backend, "tcp", 80) for backend in server.backends} == ports


def test_a_short_name_means_the_service_only_in_its_namespace() -> None:
    names = ["db", "db.shop", "DB.shop.svc.cluster.local.", "db.shop.example.com", "db.other"]
    assert [name for name in names if kube_service().has_dns_name(name, "shop")] == names[:3]
    assert [name for name in names if kube_service().has_dns_name(name, "other")] == names[1:3]


async def test_services_are_read_from_all_pages_with_the_slices_of_their_namespace() -> None:
    def respond(request: Request) -> Reply:
        if request.path.endswith("/endpointslices"):
            return Reply(value={"items": [endpoint(), endpoint(OTHER, namespace="other")]})
        if "continue" in request.query:
            return Reply(value={"items": [service_object()]})
        return Reply(value={"items": [service_object(type="ExternalName")], "metadata": {"continue": "2"}})

    async with asking(respond) as (_, client):
        assert await read_services(client, list) == [kube_service(endpoint())]
