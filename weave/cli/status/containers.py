"""The table that `weave ps` prints on a terminal. No I/O."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from weave.addresses import ip_interface
from weave.api.text.ids import short_id
from weave.cli.tables import CUT, Screen

if TYPE_CHECKING:
    from weave.api.networks import NetworkReport
    from weave.api.report import Report

HEADINGS = ("CONTAINER", "NAMES", "NETWORK", "INTERFACE", "MAC", "ADDRESSES")


def render_containers(
    rows: Sequence[Mapping[str, Any]], report: "Report", networks: Sequence["NetworkReport"], screen: Screen
) -> list[str]:
    """Return the lines of the `weave ps` table. `networks` are the Docker networks of all hosts."""
    names = _local_names(report)
    local = [network for network in networks if report["Router"]["NickName"] in network["Hosts"]]
    cells = [
        (
            short_id(row["container"]),
            " ".join(sorted(names.get(row["container"], ()), key=_shortest_first)),
            _network(row, local),
            row["interface"],
            row["mac"],
            " ".join(row["addresses"]),
        )
        for row in rows
    ]
    lines = screen.table(HEADINGS, cells)
    if any(CUT in line for line in lines):  # omit the MACs to make room
        return screen.table(HEADINGS, [(*row[:4], "", row[5]) for row in cells])
    return lines


def _local_names(report: "Report") -> dict[str, set[str]]:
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


def _shortest_first(name: str) -> tuple[int, str]:
    return len(name), name


def _network(row: Mapping[str, Any], docker_networks: Sequence["NetworkReport"]) -> str:
    """Return the network name of an interface. Docker networks are matched by subnet."""
    name = str(row.get("network") or row.get("runtime_network") or "")
    if not name.startswith("docker:"):
        return name.removeprefix("podman/") if "network" not in row else name
    subnets = {str(ip_interface(address).network) for address in row["addresses"]}
    names = [network["Name"] for network in docker_networks if subnets & set(network["Subnets"])] or [
        network["Name"] for network in docker_networks if not network["Subnets"]
    ]
    return names[0] if len(names) == 1 else "common"
