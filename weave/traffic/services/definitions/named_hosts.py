"""Validate the hosts that a service names in `--via` and `--publish`. No I/O."""

from collections.abc import Collection

from weave.api.traffic.services import ServiceSpec
from weave.controllers.hosts.directory import HostDirectory
from weave.mesh.capabilities import require_via_allowed
from weave.mesh.views import PeerView

HAS_VIA = "services-via"
"""The capability of a router that forwards for `--via`. Its value is false with `--no-via`."""


def require_capable_hosts(
    spec: ServiceSpec, present: ServiceSpec | None, peers: Collection[PeerView], directory: HostDirectory
) -> None:
    """Raise `LocalError` if a service names a host that cannot serve it.

    The hosts that the `present` definition names already may be down.
    """
    via_hosts = [host for host in spec.via_hosts if present is None or host not in present.via_hosts]
    require_via_allowed(peers, [directory.require(host, "--via") for host in via_hosts], HAS_VIA)
    for host in spec.publish_hosts:
        if present is None or host not in present.publish_hosts:
            directory.require(host, "--publish")
