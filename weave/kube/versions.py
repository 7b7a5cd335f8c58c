"""Find the API version in which the server offers a custom resource."""

from dataclasses import replace

from weave.kube.client import KubeClient
from weave.kube.failure import ApiFailure
from weave.kube.resource import ApiResource, as_list, as_mapping, as_text

MAX_VERSIONS = 16
"""The number of versions of an API group that are searched. Real groups have at most a few."""


async def find_served_version(client: KubeClient, resource: ApiResource) -> ApiResource | None:
    """Return the kind in a supported version that the server offers; None if the kind is not installed.

    Raise `ApiFailure` if the server offers the kind only in other versions. Discovery needs no RBAC permission.
    """
    group = await client.get_or_none(f"/apis/{resource.group}") or {}
    unsupported = []
    for entry in as_list(group.get("versions"))[:MAX_VERSIONS]:
        candidate = replace(resource, version=as_text(as_mapping(entry).get("version")))
        if await _is_served(client, candidate):
            if candidate.version in resource.supported_versions:
                return candidate
            unsupported.append(candidate.version)
    if unsupported:
        raise ApiFailure(
            f"reading {resource.plural}",
            None,
            f"the API server offers only version {', '.join(unsupported)}; upgrade weave, or install a CRD that serves "
            f"{' or '.join(resource.supported_versions)}",
        )
    return None


async def _is_served(client: KubeClient, resource: ApiResource) -> bool:
    """Return whether a version of an API group has the kind. The version may exist only for other kinds."""
    listing = await client.get_or_none(resource.path().rpartition("/")[0]) or {}
    return any(as_mapping(kind).get("name") == resource.plural for kind in as_list(listing.get("resources")))
