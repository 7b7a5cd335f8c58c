"""The tables of `weave ps`. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from weave.api.monitoring.workloads import endpoints_with_workloads, find_endpoints_by_name
from weave.api.networks import NetworkReport
from weave.api.presence import hosts_carrying_traffic
from weave.api.report import Report
from weave.api.text.ids import short_id
from weave.cli.tables import CUT, Cell, Terminal
from weave.errors import LocalError
from weave.model.addresses import ip_interface

HEADINGS = ("CONTAINER", "NAMES", "NETWORK", "INTERFACE", "MAC", "ADDRESSES")


class ContainerRow(TypedDict):
    """One container in `weave ps --all`, with the addresses of all its interfaces."""

    container: str
    name: str
    workload: str
    host: str
    addresses: list[str]
    reachable: bool
    """Whether the container's host is reachable."""


def build_container_rows(report: Report, arguments: Sequence[str]) -> list[ContainerRow]:
    """Return the containers of all hosts, or those that `arguments` name; raise `LocalError` for an unknown name."""
    selected: set[tuple[str, str]] = set()
    for argument in arguments:
        if not (endpoints := find_endpoints_by_name(report, argument)):
            raise LocalError(f"no host has a container {argument}; `weave ps --all` lists the containers")
        selected |= {(endpoint["Peer"], endpoint["ContainerID"]) for endpoint in endpoints}
    reachable = hosts_carrying_traffic(report)
    rows: dict[tuple[str, str], ContainerRow] = {}
    for endpoint, member in endpoints_with_workloads(report):
        key = endpoint["Peer"], endpoint["ContainerID"]
        if key in selected or not arguments:
            row = ContainerRow(
                container=endpoint["ContainerID"],
                name=member.container_name,
                workload=member.workload_name,
                host=endpoint["NickName"] or endpoint["Peer"],
                addresses=[],
                reachable=endpoint["Peer"] in reachable,
            )
            rows.setdefault(key, row)["addresses"] += endpoint["Addresses"]
    return sorted(rows.values(), key=lambda row: (row["workload"], row["host"], row["name"]))


def render_all_containers(rows: Sequence[ContainerRow], screen: Terminal) -> list[str]:
    """Return the lines of the `weave ps --all` table."""
    cells = [
        (
            row["name"],
            row["workload"],
            row["host"],
            ",".join(row["addresses"]),
            short_id(row["container"]),
            "" if row["reachable"] else Cell("unreachable", "bad"),
        )
        for row in rows
    ]
    return screen.render_table(("NAME", "WORKLOAD", "HOST", "ADDRESSES", "CONTAINER", "STATE"), cells)


def render_containers(
    rows: Sequence[Mapping[str, Any]], report: Report, networks: Sequence[NetworkReport], screen: Terminal
) -> list[str]:
    """Return the lines of the `weave ps` table. `networks` are the Docker and Podman networks of all hosts."""
    names = _local_dns_names(report)
    local = [network for network in networks if report["Router"]["NickName"] in network["Hosts"]]
    cells = [
        (
            short_id(row["container"]),
            " ".join(sorted(names.get(row["container"], ()), key=_name_sort_key)),
            _network_name(row, local),
            row["interface"],
            row["mac"],
            " ".join(row["addresses"]),
        )
        for row in rows
    ]
    lines = screen.render_table(HEADINGS, cells)
    if any(CUT in line for line in lines):  # omit the MACs to make room
        return screen.render_table(HEADINGS, [(*row[:4], "", row[5]) for row in cells])
    return lines


def _local_dns_names(report: Report) -> dict[str, set[str]]:
    """Return the DNS names of each local container, without the weave domain."""
    dns = report["DNS"]
    names = dict[str, set[str]]()
    if dns is None:
        return names
    for entry in dns["Entries"]:
        name = entry["Hostname"].removesuffix(f".{dns['Domain']}")
        if entry["Origin"] == report["Router"]["Name"] and name != short_id(entry["ContainerID"]):
            names.setdefault(entry["ContainerID"], set()).add(name)
    return names


def _name_sort_key(name: str) -> tuple[int, str]:
    return len(name), name


def _network_name(row: Mapping[str, Any], docker_networks: Sequence[NetworkReport]) -> str:
    """Return the network name of an interface. Docker and Podman networks are matched by subnet."""
    name = str(row.get("network") or row.get("runtime_network") or "")
    if not name.startswith("docker:"):
        return name.removeprefix("podman/") if "network" not in row else name
    subnets = {str(ip_interface(address).network) for address in row["addresses"]}
    names = [network["Name"] for network in docker_networks if subnets & set(network["Subnets"])] or [
        network["Name"] for network in docker_networks if not network["Subnets"]
    ]
    return names[0] if len(names) == 1 else "common"
