"""Find misconfigurations inside containers that cause packet loss. No I/O."""

from collections.abc import Iterable, Iterator, Mapping
from shlex import quote

from weave.addresses import IPAddress, IPInterface
from weave.api.check import FindingReport, finding
from weave.api.report import Report
from weave.api.text.ids import SHORT_CHARACTERS
from weave.api.trace import BROKEN, WARNING
from weave.features.diagnosis.facts import ContainerFacts, Listener, SpoofedSource


def container_findings(
    host: str,
    containers: Iterable[ContainerFacts],
    owners: Mapping[str, str],
    *,
    mtu: int,
    is_guarded: bool,
    source: IPAddress | None = None,
) -> Iterator[FindingReport]:
    """Yield the findings about containers. `owners` maps each assigned address to its container.

    `is_guarded`: the source guard drops packets whose source MAC or address is not assigned to the container.
    `source` is the source address that the container's kernel selects for a traced packet.
    """
    for item in containers:
        yield from _interface(host, item, mtu, is_guarded=is_guarded)
        assigned = {address.ip for address in item.addresses}
        for address in sorted(item.inside.addresses, key=str) if is_guarded else ():
            if address.ip not in assigned:
                found = _unassigned(host, item, address, owners.get(str(address.ip), ""))
                yield {**found, "State": BROKEN} if address.ip == source else found
        yield from (stuck_finding(host, item.display_name, listener) for listener in item.inside.stuck)


def owners_of(report: Report) -> dict[str, str]:
    """Map each assigned IP to its container. The IPs stay strings, because parsing thousands of IPs is slow."""
    names = dns_names(report)
    return {
        text.partition("/")[0]: f"{container_name(row['ContainerID'], names)} on {row['NickName']}"
        for row in report["Endpoints"]
        for text in row["Addresses"]
    }


def dns_names(report: Report, peer: str = "") -> dict[str, str]:
    """Map the id of each container to its first DNS name, without the domain. With `peer`, only its containers."""
    records = [] if report["DNS"] is None else report["DNS"]["Entries"]
    return {
        row["ContainerID"]: row["Hostname"].partition(".")[0]
        for row in reversed(records)
        if peer in ("", row["Origin"])
    }


def container_name(container: str, names: Mapping[str, str]) -> str:
    """Return a container's DNS name from `names`, or else its short id."""
    return names.get(container) or container.rpartition(".")[2][:SHORT_CHARACTERS]


def spoofing_findings(
    host: str, sources: Iterable[SpoofedSource], display_names: Mapping[str, str], owners: Mapping[str, str]
) -> Iterator[FindingReport]:
    """Yield a finding for each spoofed source. `display_names` maps each bridge port to its container's name."""
    for item in sources:
        display_name = display_names.get(item.port, "a container")
        if item.mac:
            yield finding(
                BROKEN,
                "container",
                host,
                f"{display_name} sends from the MAC {item.mac}, which weave did not "
                "assign to it, so the source guard drops these packets",
                "if the container runs a bridge, "
                "macvlan or VM, masquerade that traffic, or start this host's router with --no-source-guard",
            )
            continue
        owner = owners.get(str(item.address))
        status = f"is assigned to {owner}" if owner else "weave did not assign to it"
        yield finding(
            BROKEN,
            "container",
            host,
            f"{display_name} sends from {item.address}, which {status}, so the source guard drops these packets",
            f"assign the address to {display_name} with `weave attach`, or masquerade the traffic that "
            f"{display_name} forwards",
        )


def _interface(host: str, item: ContainerFacts, mtu: int, *, is_guarded: bool) -> Iterator[FindingReport]:
    def wrong(cause: str, command: str) -> FindingReport:
        return finding(BROKEN, "container", host, cause, "", item.inside_command(command), safe=True)

    name, inside, (port, port_mtu) = item.interface, item.inside, item.port
    if not inside.is_up:
        yield wrong(f"{name} is down in {item.display_name}", f"ip link set {name} up")
        return
    if not inside.has_arp:
        yield wrong(
            f"{name} of {item.display_name} has ARP disabled (NOARP), so it cannot reach other containers",
            f"ip link set {name} arp on",
        )
    if inside.mac != item.mac and is_guarded:
        yield wrong(
            f"{name} of {item.display_name} has the MAC {inside.mac} instead of {item.mac}, so the source guard drops "
            "its packets",
            f"ip link set {name} address {item.mac}",
        )
    if inside.mtu > mtu:
        yield wrong(
            f"{name} of {item.display_name} has MTU {inside.mtu}, but the weave network has MTU {mtu}, so larger "
            "packets are lost",
            f"ip link set {name} mtu {mtu}",
        )
    elif 0 < port_mtu < inside.mtu:
        yield finding(
            BROKEN,
            "container",
            host,
            f"the host-side veth {port} of {item.display_name} has MTU {port_mtu} "
            f"instead of {inside.mtu}, so large packets are lost",
            "",
            f"ip link set {port} mtu {inside.mtu}",
            safe=True,
        )
    for address in (lost for lost in item.addresses if lost.ip not in {found.ip for found in inside.addresses}):
        if address.version == 6 and not inside.has_ipv6:
            yield wrong(
                f"IPv6 is disabled on {name} in {item.display_name}, so it lost its address {address.ip}",
                f"sh -c 'sysctl -w net.ipv6.conf.{name}.disable_ipv6=0; ip address add {address} dev {name}'",
            )
        else:
            yield wrong(
                f"{name} in {item.display_name} is missing the address {address.ip}",
                f"ip address add {address} dev {name}",
            )


def _unassigned(host: str, item: ContainerFacts, address: IPInterface, owner: str) -> FindingReport:
    """Return the finding for a container that uses an address not assigned to it. `owner` is the assignee, if any."""
    subnet = next((assigned.network for assigned in item.addresses if address.ip in assigned.network), None)
    if item.inside.is_temporary and address.version == 6 and subnet is not None:
        return finding(
            BROKEN,
            "container",
            host,
            f"{item.display_name} sends from the temporary (privacy) IPv6 address "
            f"{address.ip}, so the source guard drops its packets",
            "disable temporary addresses",
            item.inside_command(f"sysctl -w net.ipv6.conf.{item.interface}.use_tempaddr=0"),
            safe=True,
        )
    cidr = f"{address.ip}/{(subnet or address.network).prefixlen}"
    if owner:
        return finding(
            BROKEN,
            "container",
            host,
            f"{item.display_name} uses {address.ip}, which is assigned to {owner}, so "
            "the source guard drops packets from this address",
            f"detach {cidr} from {owner}, then assign it to {item.display_name}",
            f"weave attach {cidr} {quote(item.container_id)}",
        )
    return finding(
        WARNING,
        "container",
        host,
        f"{item.display_name} has the address {address.ip}, which weave did not assign "
        "to it, so the source guard drops packets from this address",
        "remove the address, or assign it to the container",
        f"weave attach {cidr} {quote(item.container_id)}",
    )


def stuck_finding(host: str, container: str, listener: Listener) -> FindingReport:
    """Return the finding for a server that has stopped accepting connections or reading datagrams."""
    symptom, unread = "is not reading its socket, and the receive queue is full", "bytes were not read"
    if listener.protocol == "tcp":
        symptom = f"is not accepting connections ({listener.waiting} are queued)"
        unread = "connections were not accepted"
    return finding(
        BROKEN,
        "service",
        host,
        f"the process that listens on {listener.protocol}/{listener.port} in {container} {symptom}",
        "restart the process, or find out why it is blocked",
        seen=f"{listener.waiting} {unread} for one second",
    )
