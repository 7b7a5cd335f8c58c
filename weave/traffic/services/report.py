"""Build the reports of all services. No I/O."""

from collections.abc import Collection, Mapping

from weave.api.traffic.services import BackendReport, ServiceReport
from weave.api.traffic.vip import VipReport
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.services.definitions.networks import subnet_of_backend
from weave.traffic.services.gossip import Backend, Service
from weave.traffic.services.state import ServiceState


def service_reports(
    state: ServiceState,
    services: Mapping[str, Service],
    reachable: Collection[PeerName],
    nicknames: Mapping[PeerName, str],
    containers: Mapping[IPAddress, str],
    vips: Mapping[str, VipReport],
    down: Mapping[str, float],
) -> list[ServiceReport]:
    """Return a report for each of `services`, with its backends.

    `containers` maps addresses to container ids, and `vips` maps each VIP to its report. `down` maps each service to
    the seconds since it last had a healthy backend.
    """

    def backend(service: Service, peer: PeerName, member: Backend) -> BackendReport:
        row: BackendReport = {
            "Address": str(member.address),
            "ContainerID": containers.get(member.address, ""),
            "NickName": nicknames.get(peer) or peer,
            "Reason": member.down_reason,
            "State": member.state.name.lower() if peer in reachable else "unreachable",
            "SeesClients": not member.needs_masquerade,
        }
        service_ips = {ip.network: str(ip.ip) for ip in service.addresses if ip.version == member.address.version}
        if len(service_ips) > 1 and (subnet := subnet_of_backend(service, member)) is not None:
            row["ServiceIP"] = service_ips[subnet]
        return row

    reports: list[ServiceReport] = [
        {
            "Name": name,
            "Addresses": [str(address.ip) for address in service.addresses],
            "Ports": [str(port) for port in service.spec.ports],
            "Of": service.spec.selector,
            "Check": str(service.spec.health_check),
            "CheckHost": service.spec.health_check.host,
            "CheckIntervalSeconds": service.spec.health_check.interval_s,
            "CheckTimeoutSeconds": service.spec.health_check.timeout_s,
            "Sticky": service.spec.is_sticky,
            "Near": service.spec.prefers_local_backends,
            "Backends": [
                backend(service, peer, backend_state)
                for peer, host_backends in state.backends(name).items()
                for backend_state in host_backends
            ],
            "Conflicts": [
                str(address.ip) for other in state.conflicting_definitions(name) for address in other.addresses
            ],
            "Outside": [vips[str(address)] for address in service.external_ips if str(address) in vips],
            "SecondsDown": round(down.get(name, 0.0), 1),
        }
        for name, service in services.items()
    ]
    for report, service in zip(reports, services.values(), strict=True):
        _add_optional_keys(report, service)
    return reports


def _add_optional_keys(report: ServiceReport, service: Service) -> None:
    spec = service.spec
    if spec.targets:
        report["To"] = [*spec.targets]
        report["Via"] = [*spec.via_hosts]
    if service.fixed_via_subnets:
        report["ViaSubnets"] = service.fixed_via_subnets
    if spec.site:
        report["Site"] = spec.site
    if spec.site_network:
        report["SiteNetwork"] = spec.site_network
    if spec.publish_hosts:
        report["Publish"] = [*spec.publish_hosts]
    if service.owners:
        report["Owners"] = [*service.owners]
