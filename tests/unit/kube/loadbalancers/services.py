"""Services of type LoadBalancer, as the API server has them."""

from ipaddress import ip_address

from weave.kube.loadbalancers.requests import WEAVE_CLASS, read_requests


def service(
    name, *, ports=(80,), created="2026-01-01T00:00:00Z", annotations=None, present=(), families=("IPv4",), **spec
):
    """Return a service; further words are fields of its specification."""
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "namespace": "shop",
            "name": name,
            "uid": f"uid-{name}",
            "creationTimestamp": created,
            "resourceVersion": "1",
            "annotations": annotations or {},
        },
        "spec": {
            "type": "LoadBalancer",
            "ipFamilies": list(families),
            "selector": {"app": name},
            "ports": [{"protocol": "TCP", "port": port} for port in ports],
            **spec,
        },
        "status": {"loadBalancer": {"ingress": [{"ip": address} for address in present]} if present else {}},
    }


def of_our_class(name, **others):
    return service(name, loadBalancerClass=WEAVE_CLASS, **others)


def requests_of(*services, takes_all=True):
    return read_requests({f"shop/{each['metadata']['name']}": each for each in services}, is_default_class=takes_all)


def addresses(*words):
    return tuple(map(ip_address, words))
