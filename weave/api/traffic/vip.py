"""The validation and the report of virtual IPs (VIPs): the external IPs of services, and egress IPs."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NotRequired, TypedDict

from weave.api import codes
from weave.api.diagnosis.findings import Breakdown, Finding
from weave.errors import LocalError
from weave.model.addresses import IPAddress

MAX_NAMED_HOSTS = 32
MAX_NICKNAME_CHARACTERS = 253
ADDRESS_CONFLICT = "address-conflict"
"""The `Code` of a host that has found another machine using the VIP."""


@dataclass(frozen=True, slots=True)
class VipOwnerPolicy:
    """The hosts that are preferred or excluded as the owner of a VIP, as sorted lower-case nicknames."""

    preferred_hosts: tuple[str, ...] = ()
    """While one of these hosts is eligible, one of these hosts owns the VIP."""
    excluded_hosts: tuple[str, ...] = ()


ANY_OWNER = VipOwnerPolicy()


class VipCandidateReport(TypedDict):
    """The state of one host in the election of a VIP's owner."""

    NickName: str
    State: str
    """`holds` (the owner), `takes it`, `next` (the standby), `ready`, `cannot` (ineligible) or `unreachable`.

    `by BGP`: the host has no interface in the VIP's subnet, and advertises the VIP while it has a local backend.
    """
    Reason: str
    """The reason why the host is ineligible to own the VIP, or empty."""
    Code: str
    """The stable code of `Reason`, or empty."""


class VipReport(TypedDict):
    """The status of one VIP: its owner, and the election state of each host."""

    Address: str
    For: list[str]
    """What the VIP is used for, such as `service shop`."""
    Holder: str
    """The nickname of the owner; empty if the VIP has no owner."""
    Hosts: list[VipCandidateReport]
    PreferredHosts: NotRequired[list[str]]
    """The nicknames from `--prefer-host`. This key and the next are present only if either option is used."""
    ExcludedHosts: NotRequired[list[str]]


class OpenConnectionCount(TypedDict):
    """The established TCP connections that would end if this host were switched off."""

    For: str
    """`service NAME` for the connections to local backends; `SNAT for ADDRESS` for those that this host masquerades."""
    Count: int


class DrainReport(TypedDict):
    """The result of `weave drain`."""

    Drained: bool
    Outside: list[VipReport]
    """The VIPs that the host has released."""
    Warnings: list[str]
    """The VIPs and services that no other host can serve."""
    Connections: list[OpenConnectionCount]
    """The connections that still depend on the drained host."""
    IncompleteHandovers: NotRequired[list[str]]
    """A message with a count for each host that has not got all connections. Absent from `GET /drain`."""


def parse_owner_policy(preferred: Iterable[str], excluded: Iterable[str]) -> VipOwnerPolicy:
    """Parse the values of `--prefer-host` and `--exclude-host`; raise `LocalError` if they are invalid."""
    policy = VipOwnerPolicy(parse_nicknames(preferred, "--prefer-host"), parse_nicknames(excluded, "--exclude-host"))
    if both := {*policy.preferred_hosts} & {*policy.excluded_hosts}:
        raise LocalError(f"the host {min(both)} is in both --prefer-host and --exclude-host; remove it from one option")
    return policy


def parse_nicknames(arguments: Iterable[str], option: str) -> tuple[str, ...]:
    """Return the comma-separated nicknames of an option, sorted and in lower case; raise `LocalError` if invalid."""
    names = sorted({name.strip().lower() for word in arguments for name in word.split(",")})
    if len(names) > MAX_NAMED_HOSTS:
        raise LocalError(f"{option} lists {len(names)} hosts; the limit is {MAX_NAMED_HOSTS}")
    for name in names:
        if not (name and name.isprintable() and len(name) <= MAX_NICKNAME_CHARACTERS):
            raise LocalError(
                f"{option} {name[:80]!r} is not a valid nickname; to list the hosts, run `weave status peers`"
            )
    return tuple(names)


def is_unicast(address: IPAddress) -> bool:
    """Return whether an address is not a loopback, multicast or unspecified address."""
    return not (address.is_loopback or address.is_multicast or address.is_unspecified)


def check_vip(address: IPAddress) -> IPAddress:
    """Return the address; raise `LocalError` if it cannot be a VIP."""
    if not is_unicast(address):
        raise invalid_vip_error(address)
    return address


def invalid_vip_error(address: IPAddress) -> LocalError:
    """Return the error for a special-purpose IP address, which cannot be a VIP."""
    return LocalError(
        f"{address} is a special-purpose address and cannot be an external IP or egress IP; choose an "
        "unused unicast address of the hosts' LAN"
    )


def format_ineligibility_reasons(report: VipReport) -> str:
    """Return one line that says why each host cannot own the VIP.

    A host that reports no reason is listed with its state instead.
    """
    return "; ".join(f"{host['NickName']}: {host['Reason'] or host['State']}" for host in report["Hosts"])


def unowned_vip_warnings(vips: Iterable[VipReport]) -> list[str]:
    """Return the text of each of the `unowned_vip_findings`."""
    return [finding.text for finding in unowned_vip_findings(vips)]


def unowned_vip_findings(vips: Iterable[VipReport]) -> list[Finding]:
    """Return a finding for each VIP that no host can own or advertise, with the reason of each host."""
    return [
        _unowned_vip_finding(vip)
        for vip in vips
        if all(host["State"] in ("cannot", "unreachable") for host in vip["Hosts"])
    ]


def _unowned_vip_finding(vip: VipReport) -> Finding:
    """Explain why no host can own a VIP. If all hosts report the same address conflict, give that reason once."""
    summary = f"no host is eligible to own the VIP {vip['Address']}"
    reasons = {host["Reason"] for host in vip["Hosts"]}
    if len(reasons) == 1 and vip["Hosts"][0]["Code"] == ADDRESS_CONFLICT:
        remedy = "remove the address from that machine, or choose another address"
        conflict = codes.VIP_FAULT.finding(message=f"{summary}: {reasons.pop()} (address conflict)")
        return replace(conflict, remedy=remedy)
    finding = codes.VIP_FAULT.finding(message=f"{summary} ({format_ineligibility_reasons(vip)})")
    by_host = tuple((host["NickName"], host["Reason"] or host["State"]) for host in vip["Hosts"])
    return replace(finding, breakdown=Breakdown(summary, by_host))


def vip_configuration_warnings(vips: Sequence[VipReport]) -> list[str]:
    """Return warnings for VIPs that no host can own, and for unknown nicknames among preferred or excluded hosts."""
    unknown = [
        f"no single reachable host has the nickname {name}; to list the hosts, run `weave status peers`"
        for vip in vips
        for name in (*vip.get("PreferredHosts", ()), *vip.get("ExcludedHosts", ()))
        if all(host["NickName"].lower() != name for host in vip["Hosts"])
    ]
    return [*unowned_vip_warnings(vips), *dict.fromkeys(unknown)]


def vip_candidate_rows(name: str, vips: Iterable[VipReport]) -> Iterator[tuple[str, ...]]:
    """Yield a table row for each VIP and host, the owner first."""
    for vip in vips:
        for host in sorted(vip["Hosts"], key=lambda candidate: candidate["State"] != "holds"):
            state = f"{host['State']}: {host['Reason']}" if host["Reason"] else host["State"]
            yield name, vip["Address"], host["NickName"], state
