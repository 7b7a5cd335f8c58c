"""The backends of a ClusterIP, according to the Service and its EndpointSlices."""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.kube.server import Reply, Request, asking
from weave.api.virtual_servers import VirtualServer
from weave.diagnosis.kubernetes.api_reader import read_services
from weave.diagnosis.kubernetes.services import KubeService, parse_endpoints, parse_service, resolve_cluster_ip
from weave.diagnosis.trace.path import ANY_FLOW
from weave.model.addresses import ip_address

CLUSTER_IP, POD, OTHER = "10.96.0.7", "10.40.0.1", "10.40.0.3"


def endpoint(address: str = POD, port: int = 8080, namespace: str = "shop", **conditions: bool) -> dict[str, Any]:
    """Return an EndpointSlice with one endpoint."""
    return {
        "metadata": {"namespace": namespace, "labels": {"kubernetes.io/service-name": "db"}},
        "ports": [{"name": "", "port": port}],
        "endpoints": [{"addresses": [address], "nodeName": "h2", "conditions": conditions}],
    }


def service_object(**spec: Any) -> dict[str, Any]:
    defaults = {"clusterIP": CLUSTER_IP, "selector": {"app": "db"}, "ports": [{"port": 80, "targetPort": "http"}]}
    return {"metadata": {"namespace": "shop", "name": "db"}, "spec": {**defaults, **spec}}


def kube_service(*slices: Any, **spec: Any) -> KubeService:
    service = parse_service(service_object(**spec))
    assert service is not None
    return replace(service, endpoints=[parsed for listed in slices for parsed in parse_endpoints(listed)])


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
