"""Extract the web UI's overview data from the router's report. No I/O.

The report is read every second. Containers and names, of which there can be thousands, are only encoded again after one
of them has changed.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from weave.api.monitoring.workloads import (
    ContainerWorkload,
    endpoint_ips,
    endpoints_with_workloads,
    select_workload_labels,
)
from weave.api.networks import NetworkReport
from weave.api.nicknames import list_unique_nicknames
from weave.api.report import DnsRecordReport, EndpointReport, Report
from weave.api.text.hosts import count_containers_by_peer, host_rows, is_link_encrypted
from weave.api.traffic.services import count_backends, describe_backends
from weave.model.addresses import IPNetwork, ip_interface, ip_network
from weave.model.containers.labels import compose_service_of, pod_key_of
from weave.model.containers.policy_labels import decode_policy_labels

MAX_ROWS = 5000
"""The maximum number of containers, and of DNS names, in the web UI."""
ROUNDING_S = 2
ContainerInterfaces = tuple[list[EndpointReport], ContainerWorkload]


class OverviewRenderer:
    """Converts status reports to JSON for the web UI, and caches the latest result."""

    def __init__(self, to_json: Callable[[object], str]) -> None:
        self.workload_by_container: Mapping[str, str] = {}
        """The workload of each container ID in the latest report."""
        self.listed_container_by_ip: Mapping[str, str] = {}
        """The IDs of the containers in the latest overview."""
        self.host_generation = 0
        """Counts the changes of the hosts' states. The web UI shows a check only beside the hosts that it has seen."""
        self._host_states: object = None
        self._to_json = to_json
        self._endpoints: Sequence[EndpointReport] | None = None
        self._dns_records: Sequence[DnsRecordReport] | None = None
        self._networks: Sequence[NetworkReport] = ()
        self._container_count_by_peer: Counter[str] = Counter()
        self._nicknames: Mapping[str, str] = {}
        self._containers_and_dns_json = ""
        self._overview_cache_key: object = None
        self._overview_json = ""
        self._down_since_by_host: dict[str, int] = {}

    def render(self, report: Report, networks: Sequence[NetworkReport] = (), now: float = 0.0) -> tuple[str, str]:
        """Return two JSON strings for the web UI: the whole overview, and the list of hosts alone.

        If only the hosts' measurements and counters have changed, the previous overview is returned again, with its old
        measurements. The list of hosts is always current. `now` is the Unix time.
        """
        endpoints = report["Endpoints"]
        names = None if report["DNS"] is None else report["DNS"]["Entries"]
        nicknames = list_unique_nicknames(report)
        has_same_rows = endpoints is self._endpoints and names is self._dns_records
        if not has_same_rows or networks != self._networks or nicknames != self._nicknames:
            self._nicknames = nicknames
            self._endpoints = endpoints
            self._dns_records = names
            self._networks = networks
            self._container_count_by_peer = count_containers_by_peer(report)
            members = list(endpoints_with_workloads(report))
            self.workload_by_container = {row["ContainerID"]: member.workload_name for row, member in members}
            containers = _group_by_container(members)
            self.listed_container_by_ip = {
                address: row["ContainerID"]
                for rows, _ in containers[:MAX_ROWS]
                for row in rows
                for address in endpoint_ips(row)
            }
            lists = self._to_json(_container_and_dns_rows(report, containers, networks))
            self._containers_and_dns_json = (
                self._containers_and_dns_json if lists == self._containers_and_dns_json else lists
            )
        has_password = report["Router"]["Encryption"]
        hosts = [
            {**row, "Encrypted": is_link_encrypted(row["Path"], has_password=has_password) if row["Path"] else None}
            for row in host_rows(report, self._container_count_by_peer)
        ]
        self._update_down_since(_down_since_by_host(report, now))
        summary = _summarise_report(report)
        host_states = [(row["Name"], row["State"]) for row in hosts], summary["Unreachable"], summary["Drained"]
        self.host_generation += host_states != self._host_states
        self._host_states = host_states
        rest = {**summary, "DownSince": self._down_since_by_host, "HostGeneration": self.host_generation}
        steady = self._containers_and_dns_json, rest
        hosts_text = self._to_json(hosts)
        if steady != self._overview_cache_key:
            self._overview_cache_key = steady
            self._overview_json = f'{self._to_json(rest)[:-1]},"Hosts":{hosts_text},{self._containers_and_dns_json[1:]}'
        return self._overview_json, hosts_text

    def _update_down_since(self, latest: dict[str, int]) -> None:
        """Ignore differences that come from rounding, so that the overview is not sent again."""
        before = self._down_since_by_host
        if before.keys() != latest.keys() or any(abs(before[host] - latest[host]) > ROUNDING_S for host in latest):
            self._down_since_by_host = latest


def _summarise_report(report: Report) -> Mapping[str, object]:
    from weave.diagnosis.findings.hosts.mesh import unreachable_hosts  # loaded when the web UI is opened
    from weave.diagnosis.status import parse_status

    nicknames = list_unique_nicknames(report)
    return {
        "Host": report["Router"]["NickName"],
        "Version": report["Version"],
        "Domain": "" if report["DNS"] is None else report["DNS"]["Domain"].rstrip("."),
        "Unreachable": [*map(str, unreachable_hosts(parse_status({**report, "Endpoints": [], "DNS": None})))],
        "WithoutRouter": [
            nicknames[peer["Name"]]
            for peer in report["Router"]["Peers"]
            if peer["CarriesTraffic"] and not peer["Reachable"]
        ],
        "Drained": report.get("Drained", []),
        "Ranges": [
            {
                "Range": ipam["Range"],
                "Status": ipam["Status"],
                "Owners": [
                    {
                        "Host": nicknames[owner["Peer"]],
                        "Addresses": owner["IPs"],
                        "Percent": owner["Percent"],
                        "InUse": owner["Active"],
                        "Reachable": owner["Reachable"],
                    }
                    for owner in ipam["Owners"]
                ],
            }
            for ipam in (report["IPAM"], report["IPAM6"])
            if ipam is not None
        ],
        "Services": [
            {
                "Name": row["Name"],
                "Addresses": row["Addresses"],
                "Ports": row["Ports"],
                "Up": up,
                "Containers": total,
                "Of": describe_backends(row),
                "Backends": row["Backends"],
                "ExternalIPs": [vip["Address"] for vip in row["Outside"]],
            }
            for row in report["Services"]
            for up, total in [count_backends(row)]
        ],
        "Sites": [
            {
                "Name": site["Name"],
                "Project": site["Project"],
                "Container": row["Container"],
                "Host": row["NickName"],
                "Address": row["Address"],
                "Port": row["Port"],
                "State": row["State"],
            }
            for site in report.get("Sites", [])[:MAX_ROWS]
            for row in site["Backends"]
        ],
        "Outside": [
            {
                "Address": vip["Address"],
                "For": ", ".join(vip["For"]),
                "Holder": vip["Holder"],
                "Others": [
                    {"Host": host["NickName"], "State": host["State"], "Reason": host["Reason"]}
                    for host in vip["Hosts"]
                    if host["State"] != "holds"
                ],
            }
            for vip in report["Outside"]
        ],
    }


def _down_since_by_host(report: Report, now: float) -> dict[str, int]:
    """Return the Unix time at which each unreachable host was lost, by nickname."""
    nicknames = list_unique_nicknames(report)
    seconds = report["Router"]["SecondsUnreachable"]
    return {nicknames[peer]: round(now - seconds[peer]) for peer in seconds if peer in nicknames}


def _group_by_container(members: Sequence[tuple[EndpointReport, ContainerWorkload]]) -> list[ContainerInterfaces]:
    containers: dict[tuple[str, str], ContainerInterfaces] = {}
    for row, member in members:
        containers.setdefault((row["Peer"], row["ContainerID"]), ([], member))[0].append(row)
    return list(containers.values())


def _container_and_dns_rows(
    report: Report, containers: Sequence[ContainerInterfaces], networks: Sequence[NetworkReport]
) -> Mapping[str, object]:
    """Return the container and DNS name lists, truncated to `MAX_ROWS`, with their total counts."""
    dns = report["DNS"]
    domain, entries = ("", []) if dns is None else (dns["Domain"], dns["Entries"])
    names = {row["Address"]: row["Hostname"] for row in reversed(entries)}
    hosts = list_unique_nicknames(report)
    network_of = _NetworkNameResolver(networks).find_name
    return {
        "Containers": [
            {
                **_container_row(rows, names, domain),
                "Host": hosts.get(rows[0]["Peer"]) or rows[0]["NickName"] or rows[0]["Peer"],
                "Title": member.container_name,
                "Workload": member.workload_name,
                "Project": member.project,
                "Network": ", ".join(dict.fromkeys(filter(None, map(network_of, rows)))),
            }
            for rows, member in containers[:MAX_ROWS]
        ],
        "ContainersInAll": len(containers),
        "Names": [
            {
                "Name": row["Hostname"].rstrip("."),
                "Address": row["Address"],
                "Reachable": row["Reachable"],
                "Host": hosts.get(row["Origin"], row["Origin"]),
            }
            for row in entries[:MAX_ROWS]
        ],
        "NamesInAll": len(entries),
    }


def _container_row(interfaces: Sequence[EndpointReport], names: Mapping[str, str], domain: str) -> Mapping[str, object]:
    row = interfaces[0]
    addresses = [address for interface in interfaces for address in endpoint_ips(interface)]
    name = next((names[address] for address in addresses if address in names), "")
    return {
        "ID": row["ContainerID"],
        "Addresses": addresses,
        "Name": name.removesuffix(f".{domain}").rstrip("."),
        "Labels": decode_policy_labels(row["Labels"]),
        "IsCompose": compose_service_of(row["Labels"]) is not None,
        "IsSelectable": bool(select_workload_labels(row["Labels"]) or pod_key_of(row["Labels"])),
    }


class _NetworkNameResolver:
    """Finds the network of a container interface."""

    def __init__(self, networks: Sequence[NetworkReport]) -> None:
        self._names_by_subnet: Mapping[IPNetwork, str] = {
            ip_network(subnet): row["Name"] for row in networks for subnet in row["Subnets"]
        }
        self._name_cache: dict[str, str] = {}
        """The result for each prefix seen so far. Parsing every address would block the router."""

    def find_name(self, row: EndpointReport) -> str:
        """Return the name of the interface's Docker or Podman network, or else the interface's subnet."""
        if "Network" in row or not row["Addresses"]:
            return row.get("Network", "")
        address, _, length = row["Addresses"][0].partition("/")
        is_cacheable = "." in address and int(length) <= 24
        key = f"{address.rpartition('.')[0]}/{length}" if is_cacheable else row["Addresses"][0]
        if key not in self._name_cache:
            subnet = ip_interface(row["Addresses"][0]).network
            self._name_cache[key] = self._names_by_subnet.get(subnet, str(subnet))
        return self._name_cache[key]
