"""Watch EndpointSlices in the API version that the cluster serves."""

import random
from functools import partial

import trio

from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.resource import ENDPOINT_SLICES, ENDPOINT_SLICES_BETA, ApiResource, as_list, as_mapping
from weave.kube.watch import Deliver, list_and_watch, retry_until_done

DISCOVERY = "/apis/discovery.k8s.io"


async def watch_slices(client: KubeClient, deliver: Deliver, rng: random.Random) -> None:
    """Watch EndpointSlices and pass all changes to the callback; never returns."""
    resource = await retry_until_done(
        "slice-discovery", partial(discover_slice_api, client), impact="cannot watch EndpointSlices"
    )
    await list_and_watch(client, resource, deliver, rng=rng)


async def discover_slice_api(client: KubeClient) -> ApiResource:
    """Return the EndpointSlice API to watch: v1 if served, otherwise v1beta1 (as in Kubernetes 1.20)."""
    with trio.fail_after(limits.REQUEST_DEADLINE_S):
        group = await client.get(DISCOVERY)
    versions = [as_mapping(version).get("version") for version in as_list(group.get("versions"))]
    return ENDPOINT_SLICES if ENDPOINT_SLICES.version in versions else ENDPOINT_SLICES_BETA
