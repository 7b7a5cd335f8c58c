"""Decide what `weave provision` does on each host, or refuse before anything changes. No I/O."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from weave.api.report import Report
from weave.deployer.reports import require_one_network
from weave.errors import LocalError
from weave.model.addresses import IPNetwork, ip_network
from weave.model.versions import OLDEST_PEER, is_too_old

DEBIAN_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_CHECKSUM_LINE = re.compile(r"([0-9a-f]{64}) [ *]([^/]+)")
_PACKAGE = re.compile(r"weave_([0-9A-Za-z.+]+)_\w+\.(?:deb|tar\.gz)")
_VERSION = re.compile(r"(\d{1,9}(?:\.\d{1,9})*)(?:\.?(dev|a|b|rc)(\d{1,9}))?(?:\+.*)?")
_STAGES = ("dev", "a", "b", "rc", None)


@dataclass(frozen=True, slots=True)
class Release:
    """The files of a release, as its SHA256SUMS lists them."""

    version: str
    checksums: Mapping[str, str]
    """The SHA-256 of each file, by name."""


@dataclass(frozen=True, slots=True)
class HostFacts:
    """What is installed and running on a host."""

    name: str
    machine: str
    """The output of `uname -m`."""
    uses_apt: bool
    """Whether install.sh chooses the Debian package on this host, and not the archive."""
    installed_version: str
    """Empty unless the host has a package where install.sh puts it."""
    has_systemd: bool
    is_configured: bool
    """Whether the host belongs to a network: `weave install` has set it up, and `weave reset` has not followed."""
    has_foreign_router: bool
    """Whether the host has a router that install.sh does not manage."""
    report: Report | None
    """None if no router responds."""


class Action(Enum):
    """What a host needs."""

    KEEP = auto()
    UPGRADE = auto()
    FOUND = auto()
    JOIN = auto()


@dataclass(frozen=True, slots=True)
class Step:
    """The action for one host, with the files of the release that the host needs."""

    host: HostFacts
    action: Action
    files: tuple[str, ...]


def parse_release(checksums_text: str, directory: str) -> Release:
    """Parse SHA256SUMS; raise `LocalError` unless it lists the packages of exactly one version."""
    lines = filter(None, (_CHECKSUM_LINE.fullmatch(line.strip()) for line in checksums_text.splitlines()))
    checksums = {line[2]: line[1] for line in lines}
    versions = sorted({name[1] for name in map(_PACKAGE.fullmatch, checksums) if name})
    if len(versions) != 1:
        raise LocalError(
            f"{directory}/SHA256SUMS should list the packages of one version, but has {', '.join(versions) or 'none'}"
        )
    return Release(versions[0], checksums)


def plan_steps(hosts: Sequence[HostFacts], release: Release, ipalloc_range: str | None) -> list[Step]:
    """Return a step for each host: first the members of the network, then the new hosts, each in the given order.

    So the host of the first step can invite the new hosts. Raise `LocalError` if a host cannot get the release.
    """
    for host in hosts:
        _require_installable(host, release)
    members = [host for host in hosts if host.is_configured]
    _require_members_of_one_network(members, ipalloc_range)
    if not members and ipalloc_range is None:
        raise LocalError(
            "none of these hosts has weave; also list a host of your network, or found a new network with "
            "--ipalloc-range 10.32.0.0/12"
        )
    steps: list[Step] = []
    for host in (*members, *(host for host in hosts if not host.is_configured)):
        if not host.is_configured:
            action = Action.JOIN if steps else Action.FOUND
        elif host.report is not None and host.report["Version"] == host.installed_version == release.version:
            action = Action.KEEP
        else:
            action = Action.UPGRADE
        steps.append(Step(host, action, () if action is Action.KEEP else _select_files(host, release)))
    return steps


def _require_installable(host: HostFacts, release: Release) -> None:
    if host.has_foreign_router:
        raise LocalError(
            f"the router of {host.name} runs in a container, or was not installed by install.sh; upgrade it as "
            "docs/upgrade.md describes, and leave the host out"
        )
    if not host.has_systemd:
        raise LocalError(f"{host.name} does not run systemd; install weave there as docs/install.md describes")
    if host.installed_version and _version_key(release.version) < _version_key(host.installed_version):
        raise LocalError(
            f"{host.name} has weave {host.installed_version}, and the release {release.version} is lower; to roll "
            "back, follow docs/upgrade.md"
        )
    if host.report is not None:
        _require_supported_routers(host.name, host.report)


def _require_supported_routers(host: str, report: Report) -> None:
    """Refuse an upgrade that would partition the network, because the new router would not connect to an old one."""
    peers = (peer for peer in report["Router"]["Peers"] if peer["Reachable"] and peer.get("Release"))
    for name, version in ((host, report["Version"]), *((peer["NickName"], peer["Release"]) for peer in peers)):
        if is_too_old(version):
            raise LocalError(
                f"{name} runs weave {version}, which does not connect to this release; nothing was changed. Upgrade "
                f"all hosts to {OLDEST_PEER} first; or stop all routers, install this release, and reboot"
            )


def _version_key(version: str) -> tuple[tuple[int, ...], int, int]:
    """Return a key that orders versions as PEP 440 does. The builds of one version (`+gCOMMIT`) are not ordered."""
    parts = _VERSION.fullmatch(version)
    if parts is None:
        raise LocalError(f"cannot compare the version {version!r}; run install.sh on the host instead")
    return tuple(map(int, parts[1].split("."))), _STAGES.index(parts[2]), int(parts[3] or 0)


def _require_members_of_one_network(members: Sequence[HostFacts], ipalloc_range: str | None) -> None:
    reports = {host.name: host.report for host in members if host.report is not None}
    for host in members:
        if host.report is None and len(members) > 1:
            raise LocalError(
                f"the router of {host.name} does not respond, so its network is unknown; start the router, or "
                "provision that host alone"
            )
    require_one_network(reports)
    if ipalloc_range is None:
        return
    requested = _parse_ranges(ipalloc_range)
    for name, report in reports.items():
        ranges = ",".join(ring["Range"] for ring in (report["IPAM"], report["IPAM6"]) if ring)
        if _parse_ranges(ranges) != requested:
            raise LocalError(f"the network of {name} has the range {ranges or 'none'}; omit --ipalloc-range")


def _parse_ranges(text: str) -> set[IPNetwork]:
    try:
        return {ip_network(cidr.strip()) for cidr in text.split(",") if cidr.strip() not in ("", "none")}
    except ValueError as exc:
        raise LocalError(f"--ipalloc-range should be a subnet such as 10.32.0.0/12: {exc}") from exc


def _select_files(host: HostFacts, release: Release) -> tuple[str, ...]:
    kind = "Debian package" if host.uses_apt else "archive"
    suffix = f"{DEBIAN_ARCHITECTURES.get(host.machine)}.deb" if host.uses_apt else f"{host.machine}.tar.gz"
    package = f"weave_{release.version}_{suffix}"
    if package not in release.checksums:
        raise LocalError(
            f"the release has no {kind} for {host.name}, whose architecture is {host.machine!r}; weave's packages "
            f"are for {' and '.join(DEBIAN_ARCHITECTURES)}"
        )
    return "install.sh", "SHA256SUMS", package
