"""List the host, container, pod and DNS names for argument validation and shell completion. No I/O."""

from collections.abc import Iterable, Iterator

from weave.api.control import SecondaryInterfaceAttachment
from weave.api.errors import NotFound
from weave.api.monitoring.flows import MIN_PREFIX_CHARACTERS, parse_subnet_or_address
from weave.api.report import Report
from weave.api.text.hosts import EXPOSE
from weave.api.text.ids import short_id
from weave.model.containers.labels import pod_key_of


def reject_secondary_ips(
    secondary_interfaces: Iterable[SecondaryInterfaceAttachment], arguments: Iterable[str]
) -> None:
    """Raise `NotFound` if one of `arguments` is the IP of a secondary interface, whose traffic bypasses weave."""
    by_address = {address.partition("/")[0]: extra for extra in secondary_interfaces for address in extra.addresses}
    for word in arguments:
        if word in by_address:
            extra = by_address[word]
            raise NotFound(
                f"{word} is the address of the secondary interface {extra.interface} of "
                f"{extra.pod or extra.container} in the network {extra.network}. That traffic does not "
                "pass through weave; to check the weave interface, specify the container"
            )


def host_names(report: Report) -> list[str]:
    """Return the nickname of each host, or its peer name if the host has no nickname."""
    return sorted({peer["NickName"] or peer["Name"] for peer in report["Router"]["Peers"]})


def dns_names(report: Report) -> list[str]:
    """Return the registered DNS names, without the weave domain."""
    dns = report["DNS"]
    if dns is None:
        return []
    return sorted({row["Hostname"].removesuffix(f".{dns['Domain']}").rstrip(".") for row in dns["Entries"]})


def attached_container_ids(report: Report) -> list[str]:
    """Return the identifiers of this host's attached containers, as `weave ps` lists them."""
    return sorted(
        {
            short_id(endpoint["ContainerID"])
            for endpoint in report["Endpoints"]
            if endpoint["Local"] and endpoint["ContainerID"] != EXPOSE
        }
    )


def service_names(report: Report) -> list[str]:
    """Return the names of all services."""
    return sorted(row["Name"] for row in report["Services"])


def configured_peer_addresses(report: Report) -> list[str]:
    """Return the configured peer addresses that the router connects to."""
    return sorted(report["Router"]["Targets"])


def _container_names(report: Report) -> Iterator[str]:
    """Yield the containers of all hosts: pods by name, others by short id."""
    for endpoint in report["Endpoints"]:
        if endpoint["ContainerID"] != EXPOSE:
            pod = pod_key_of(endpoint["Labels"])
            yield short_id(endpoint["ContainerID"]) if pod is None else "/".join(pod)


def endpoint_names(report: Report) -> list[str]:
    """Return all names that can identify the client or the server of a connection."""
    return sorted({*host_names(report), *dns_names(report), *service_names(report), *_container_names(report)})


def is_known_endpoint(argument: str, report: Report) -> bool:
    """Return whether an argument is an IP address, a subnet, or a name or container ID prefix in the report."""
    return (
        parse_subnet_or_address(argument) is not None
        or argument in set(_endpoint_names_with_fqdns(report))
        or (
            len(argument) >= MIN_PREFIX_CHARACTERS
            and any(endpoint["ContainerID"].startswith(argument) for endpoint in report["Endpoints"])
        )
    )


def _endpoint_names_with_fqdns(report: Report) -> Iterator[str]:
    yield from endpoint_names(report)
    for row in report["DNS"]["Entries"] if report["DNS"] is not None else ():
        yield from (row["Hostname"], row["Hostname"].rstrip("."))
