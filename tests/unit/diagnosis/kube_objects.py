"""Build Services and their endpoints."""

from dataclasses import replace
from typing import Any

from weave.diagnosis.kubernetes.services import KubeService, parse_endpoints, parse_service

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
