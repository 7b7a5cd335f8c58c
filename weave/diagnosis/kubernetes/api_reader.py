"""Read Services and EndpointSlices from the API server, with the service account of the router's pod.

The router reads them only during a check, and keeps no copy. The account may list Services, but may not get one.
"""

import os
from collections.abc import Callable, Mapping
from dataclasses import replace

import trio

from weave import __version__
from weave.diagnosis.kubernetes.services import KubeService, ServiceEndpoint, parse_endpoints, parse_service
from weave.errors import EnvironmentFailure
from weave.kube.client import KubeClient, open_client
from weave.kube.config import discover_config
from weave.kube.endpoint_slices import discover_slice_api
from weave.kube.limits import PAGE_OBJECTS
from weave.kube.reflector import ListRequest
from weave.kube.resource import SERVICES, ApiResource, Object, as_list, as_mapping, as_text, metadata, service_key_of

DEADLINE_S = 5.0
"""The timeout for all requests. It leaves time for the probes."""
MAX_PAGES = 20
"""The limit of one list. Kubernetes supports 10,000 Services."""


async def read_cluster_services(select: Callable[[list[KubeService]], list[KubeService]]) -> list[KubeService]:
    """Return some of the Services of the router's cluster, with their endpoints."""
    with trio.move_on_after(DEADLINE_S):
        async with open_client(discover_config(os.environ), f"weave/{__version__}") as client:
            return await read_services(client, select)
    raise EnvironmentFailure(f"the API server did not respond within {DEADLINE_S:g} s")


async def read_services(
    client: KubeClient, select: Callable[[list[KubeService]], list[KubeService]]
) -> list[KubeService]:
    """List all Services, and return those that `select` chooses, with their endpoints."""
    services = select([*filter(None, await _list_objects(client, SERVICES, {}, parse_service))])
    if not services:
        return []
    selection = {"labelSelector": f"kubernetes.io/service-name={services[0].name}"} if len(services) == 1 else {}
    slices = await _list_objects(
        client,
        await discover_slice_api(client),
        selection,
        lambda endpoint_slice: (service_key_of(endpoint_slice), [*parse_endpoints(endpoint_slice)]),
    )
    endpoints: dict[str, list[ServiceEndpoint]] = {}
    for key, listed in slices:
        endpoints.setdefault(key, []).extend(listed)
    return [replace(service, endpoints=endpoints.get(service.key, [])) for service in services]


async def _list_objects[T](
    client: KubeClient, resource: ApiResource, selection: Mapping[str, str], parse: Callable[[Object], T]
) -> list[T]:
    parsed: list[T] = []
    token = ""
    for _ in range(MAX_PAGES):
        page = as_mapping(await client.list_page(resource, ListRequest(PAGE_OBJECTS, token), selection))
        parsed += map(parse, map(as_mapping, as_list(page.get("items"))))
        if not (token := as_text(metadata(page).get("continue"))):
            return parsed
    raise EnvironmentFailure(f"the cluster has more than {MAX_PAGES * PAGE_OBJECTS} {resource.plural}")
