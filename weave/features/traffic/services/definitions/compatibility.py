"""Find the hosts whose routers are too old for the defined services. No I/O."""

from collections.abc import Collection, Iterator, Mapping

from weave.api.services import ServiceSpec
from weave.api.text.formatting import abbreviate_list
from weave.controllers.hosts.directory import HostDirectory
from weave.features.traffic.services.gossip import Service, legacy_health_check, legacy_port_list
from weave.mesh.capabilities import require_capability, require_via_allowed
from weave.mesh.views import PeerView

HAS_SERVICES = "services"
"""The capability of a router that supports services."""
HAS_SERVICES_V2 = "services2"
"""The capability of a router that also supports port ranges, health check options and draining."""
HAS_DNS_CHECK = "services-dns"
"""The capability of a router that runs DNS health checks."""
HAS_SERVICES_V3 = "services3"
"""The capability of a router that gives each client only the backends of its own network."""
HAS_VIA = "services-via"
"""The capability of a router that supports `--to` and `--via`. Its value is false with `--no-via`."""
HAS_PUBLISH = "services-publish"
"""The capability of a router that supports `--publish`."""
MAX_NAMES = 10
"""The number of hosts or services that a warning lists."""


def require_capable_hosts(
    spec: ServiceSpec, present: ServiceSpec | None, peers: Collection[PeerView], directory: HostDirectory
) -> None:
    """Raise `LocalError` if a member is too old for a service, or if the service names a host that cannot serve it.

    The hosts that the `present` definition names already may be down.
    """
    if spec.via_hosts:
        require_capability(peers, HAS_VIA, "--via")
        added = [host for host in spec.via_hosts if present is None or host not in present.via_hosts]
        require_via_allowed(peers, [directory.require(host, "--via") for host in added], HAS_VIA)
    if spec.publish_hosts:
        require_capability(peers, HAS_PUBLISH, "--publish")
        added = [host for host in spec.publish_hosts if present is None or host not in present.publish_hosts]
        for host in added:
            directory.require(host, "--publish")


def version_warnings(services: Mapping[str, Service], hosts: Collection[tuple[str, Collection[str]]]) -> Iterator[str]:
    """Yield a warning for each feature that a host lacks. `hosts` has each host's name and capabilities."""
    old = [(host, capabilities) for host, capabilities in hosts if HAS_SERVICES_V2 not in capabilities]
    if services and (unsupported := [host for host, capabilities in old if HAS_SERVICES not in capabilities]):
        yield (
            f"services do not work on {_join_names(unsupported)}: the weave version there has no services, so its "
            "containers can neither call a service nor be backends; upgrade weave there"
        )
    specs = [service.spec for service in services.values()]
    for option, capability, names in (
        ("--via", HAS_VIA, [spec.name for spec in specs if spec.via_hosts]),
        ("--publish", HAS_PUBLISH, [spec.name for spec in specs if spec.publish_hosts]),
    ):
        if names and (outdated := [host for host, features in hosts if capability not in features]):
            yield (
                f"the option {option} of service {_join_names(names)} does not work on {_join_names(outdated)}: the "
                "weave version there is too old for it; upgrade weave there"
            )
    without_dns = [host for host, features in hosts if HAS_SERVICES in features and HAS_DNS_CHECK not in features]
    if without_dns and (names := [spec.name for spec in specs if spec.health_check.kind == "dns"]):
        yield (
            f"the DNS health check of service {_join_names(names)} does not run on {_join_names(without_dns)}: the "
            "weave version there checks only TCP; upgrade weave there"
        )
    if not (limited := [host for host, capabilities in old if HAS_SERVICES in capabilities]):
        return
    if names := [
        spec.name for spec in specs if sum(port.port_count for port in spec.ports) > len(legacy_port_list(spec.ports))
    ]:
        yield (
            f"the port ranges of service {_join_names(names)} do not work on {_join_names(limited)}: the weave version "
            "there forwards only the first ports of a range; upgrade weave there"
        )
    if names := [
        spec.name
        for spec in specs
        if spec.health_check.kind != "dns" and spec.health_check != legacy_health_check(spec)
    ]:
        yield (
            f"the health check of service {_join_names(names)} is limited on {_join_names(limited)}: the weave version "
            "there checks only TCP instead of HTTPS or a Host header, and ignores the interval and timeout; upgrade "
            "weave there"
        )


def _join_names(names: Collection[str]) -> str:
    return abbreviate_list(sorted(names), MAX_NAMES)
