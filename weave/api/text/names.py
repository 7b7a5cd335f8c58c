"""Explain why a DNS name does or does not resolve, based on the router's report. No I/O.

`weave status dns NAME` and `weave trace` use this module. The explanation covers only the router's DNS server. A
container may be configured with another DNS server, which `weave check FROM TO` detects.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import TYPE_CHECKING

from weave.api.clusters import joined_clusters
from weave.errors import LocalError
from weave.model.addresses import parse_address

if TYPE_CHECKING:
    from weave.api.report import DnsRecordReport, DnsReport, Report

MAX_SIMILAR = 5
MAX_COMPARED = 5000
"""The maximum number of registered names to search for similar names. Each comparison takes about 10 µs."""
MAX_NAME_CHARACTERS = 254


@dataclass(frozen=True, slots=True)
class NameDiagnosis:
    """Whether a name resolves, and why."""

    is_resolvable: bool
    messages: tuple[str, ...]


def diagnose_name(report: Report, query: str, addresses: Sequence[str] = ()) -> NameDiagnosis:
    """Explain the router's DNS answer for a name, or for the reverse lookup of an address.

    `addresses` is the router's lookup result for the name. The status report is not enough: it omits Kubernetes
    services, and the names of joined clusters.
    """
    dns = report["DNS"]
    if dns is None:
        return NameDiagnosis(False, ("This router runs without DNS (--no-dns).",))
    try:
        return _diagnose_reverse_lookup(dns, str(parse_address(query)))
    except LocalError:
        pass
    name = to_fqdn(dns, query)
    if len(name) > MAX_NAME_CHARACTERS:
        return NameDiagnosis(False, (f"A name has at most {MAX_NAME_CHARACTERS - 1} characters.",))
    if is_in_cluster_domain(dns, name):
        return _diagnose_kube_service_name(dns, name, addresses)
    if addresses and report.get("Clusters") and all(entry["Hostname"] != name for entry in dns["Entries"]):
        full = name if name.endswith(f".{dns['Domain']}") else name + dns["Domain"]  # the domain is optional
        return NameDiagnosis(True, (_describe_resolved_name(full, addresses), *_describe_dns_servers(dns)))
    if cluster := joined_cluster_for_dns_name(report, query):
        return NameDiagnosis(
            False,
            (
                f"No reachable host of the cluster {cluster} has registered {query}; `weave "
                "cluster ls` shows whether that cluster is connected.",
            ),
        )
    if not f".{name}".endswith(f".{dns['Domain']}"):
        upstream = _join_with_conjunction(dns["Upstream"])
        return NameDiagnosis(
            bool(upstream),
            (
                f"{name} is not in {dns['Domain']}, so this router asks {upstream}."
                if upstream
                else f"{name} is not in {dns['Domain']}, and this router has no other DNS server to ask.",
            ),
        )
    return _diagnose_weave_name(report, dns, name)


def explain_unknown_name(report: Report, dns: DnsReport, query: str) -> str:
    """Return why a dotted name is not an endpoint that `weave trace` and `weave check` can inspect."""
    if is_in_cluster_domain(dns, to_fqdn(dns, query)):
        return f"{query} is a Kubernetes service; specify one of its pods (NAMESPACE/POD) instead"
    if cluster := joined_cluster_for_dns_name(report, query):
        return (
            f"cannot inspect {query}: the name belongs to the cluster {cluster}; run the command on a host of that "
            "cluster"
        )
    return f"no address is known for {query.rstrip('.')}. {' '.join(diagnose_name(report, query).messages[:2])}"


def joined_cluster_for_dns_name(report: Report, query: str) -> str:
    """Return the other cluster that qualifies a name, such as `east` for `db.east.weave.local`; empty if none does.

    The weave domain is optional. A name that is registered in the local cluster belongs to no other cluster.
    """
    dns = report["DNS"]
    if dns is None:
        return ""
    short = to_fqdn(dns, query).removesuffix(f".{dns['Domain']}").rstrip(".")
    if any(entry["Hostname"] == f"{short}.{dns['Domain']}" for entry in dns["Entries"]):
        return ""
    return next(
        (row["Name"] for row in joined_clusters(report.get("Clusters", ())) if short.endswith(f".{row['Name']}")), ""
    )


def to_fqdn(dns: DnsReport, query: str) -> str:
    """Return a name as an FQDN with a trailing dot. Append the weave domain to a single-label name."""
    name = query.strip().lower().rstrip(".") + "."
    return name if "." in name[:-1] else name + dns["Domain"]


def is_in_cluster_domain(dns: DnsReport, name: str) -> bool:
    """Return whether an FQDN is in the Kubernetes cluster domain that this router serves."""
    return bool(dns["ClusterDomain"]) and f".{name}".endswith(f".{dns['ClusterDomain']}")


def _diagnose_reverse_lookup(dns: DnsReport, address: str) -> NameDiagnosis:
    names = sorted(
        {entry["Hostname"] for entry in dns["Entries"] if entry["Address"] == address and entry["Reachable"]}
    )
    message = (
        f"{address} has the name {_join_with_conjunction(names)}." if names else f"No name is registered for {address}."
    )
    return NameDiagnosis(bool(names), (message, *_describe_dns_servers(dns)))


def _diagnose_kube_service_name(dns: DnsReport, name: str, addresses: Sequence[str]) -> NameDiagnosis:
    if addresses:
        return NameDiagnosis(True, (_describe_resolved_name(name, addresses), *_describe_dns_servers(dns)))
    if not dns["Services"]:
        return NameDiagnosis(
            False,
            (
                f"This router answers for {dns['ClusterDomain']}, but knows no service yet: check the log of the "
                "container `agent`.",
            ),
        )
    return NameDiagnosis(
        False,
        (
            f"This router has no address for {name}. It knows {dns['Services']} services: this one does not exist, "
            "has no ready pod, or is an alias (ExternalName).",
            *_describe_dns_servers(dns),
        ),
    )


def _diagnose_weave_name(report: Report, dns: DnsReport, name: str) -> NameDiagnosis:
    entries = [entry for entry in dns["Entries"] if entry["Hostname"] == name]
    live = sorted({entry["Address"] for entry in entries if entry["Reachable"]})
    sentences = [
        *([_describe_resolved_name(name, live)] if live else ()),
        *_describe_unreachable_records(report, entries),
        *(() if entries else _describe_unregistered_name(dns, name)),
    ]
    return NameDiagnosis(bool(live), (*sentences, *_describe_dns_servers(dns)))


def _describe_resolved_name(name: str, addresses: Sequence[str]) -> str:
    return f"{name} has the {'address' if len(addresses) == 1 else 'addresses'} {_join_with_conjunction(addresses)}."


def _describe_unreachable_records(report: Report, entries: Sequence[DnsRecordReport]) -> Iterator[str]:
    nicknames = {peer["Name"]: peer["NickName"] for peer in report["Router"]["Peers"]}
    for entry in entries:
        if not entry["Reachable"]:
            host = nicknames.get(entry["Origin"]) or entry["Origin"]
            yield (
                f"{entry['Hostname']} is registered for {entry['Address']}, but its host {host} is unreachable, so "
                "the address is withheld; `weave status connections` says why."
            )


def _describe_unregistered_name(dns: DnsReport, name: str) -> Iterator[str]:
    yield f"{name.rstrip('.')} is not registered."
    known = sorted({entry["Hostname"] for entry in dns["Entries"]})[:MAX_COMPARED]
    first = name.partition(".")[0]
    similar = [other for other in known if first in other.removesuffix(dns["Domain"]).split(".")]
    similar += get_close_matches(name, known, MAX_SIMILAR)
    if similar:
        shown = list(dict.fromkeys(other.rstrip(".") for other in similar))[:MAX_SIMILAR]
        yield f"Similar names: {_join_with_conjunction(shown)}."
    yield (
        f"On Kubernetes a pod is called POD.NAMESPACE.{dns['Domain']} Pods share a name by the annotation "
        "weave.network/name or by their subdomain; a pod that is not ready is left out of it."
    )


def _describe_dns_servers(dns: DnsReport) -> Iterator[str]:
    """Yield a note that lists weave's DNS server addresses. Other DNS servers may answer differently."""
    own = dns["Address"].rpartition(":")[0].strip("[]")
    servers = list(dict.fromkeys(server for server in (own, *dns["SharedAddresses"]) if server))
    if servers:
        yield (
            f"Containers get this answer from {_join_with_conjunction(servers, 'or')}. "
            "If the `nameserver` in their /etc/resolv.conf "
            f"is another one, that server must forward {dns['Domain'].rstrip('.')} to one of these."
        )


def _join_with_conjunction(phrases: Sequence[str], conjunction: str = "and") -> str:
    return f" {conjunction} ".join(filter(None, (", ".join(phrases[:-1]), *phrases[-1:])))
