"""`weave policy`: explain network policy, and test changes before they are applied.

The commands evaluate the policies of this host's running `weave-npc`, or the manifests in a directory
(`--policy-dir`). Only `apply`, `allow` and `rm` change anything.
"""

import dataclasses
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from weave.api.client import NotRunning, Refused, Unreachable
from weave.api.control import SecondaryInterfaceAttachment
from weave.api.monitoring.workloads import endpoint_ips, endpoints_with_workloads, workloads_by_container
from weave.api.report import Report
from weave.api.text.completion import reject_secondary_ips
from weave.cli import completion
from weave.cli.common import (
    GroupWithSuggestions,
    fetch_secondary_interfaces,
    print_json,
    router_client,
    with_output_options,
)
from weave.cli.diagnosis.trace import resolve_endpoint_addresses
from weave.cli.policy.apply import apply, apply_allow_policy
from weave.cli.policy.backends import (
    resolve_external_name,
    resolve_own_name,
    resolve_remote_cluster_ip,
    resolve_service_backend,
)
from weave.cli.policy.controller import npc_option, query_npc
from weave.cli.policy.listing import get_policies, list_policies, remove_policies
from weave.cli.policy.manifests import (
    manifests_to_snapshot,
    parse_manifest_file,
    preview_change_from_snapshot,
    read_manifest_bytes,
    warn,
)
from weave.cli.policy.network_set import (
    fetch_running_snapshot,
    fetch_set_of_host_without_npc,
    refuse_oversized_files,
    warn_of_wiped_hosts,
)
from weave.cli.policy.options import namespace_option, npc_socket_path, origin_option, with_cluster_snapshot
from weave.cli.policy.published_ports import resolve_published_port
from weave.cli.policy.replay import dry_run_policy_change, suggest
from weave.cli.policy.status import status_messages, status_without_npc
from weave.errors import LocalError
from weave.model.addresses import IPNetwork, ip_address, ip_network, split_destination
from weave.npc.explain import allowed_requests, reachability
from weave.npc.explain import connection as explain
from weave.npc.explain.endpoints import UnknownEndpointError, names_service_port, parse_port, resolve_connection_query
from weave.npc.explain.suggestions.allow_connection import plan_allow_policies
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, PolicyOrigin
from weave.npc.policy.parsing.label_policies import has_internet_entry
from weave.npc.policy.requests import HttpRequest, TlsConnection


@click.group(cls=GroupWithSuggestions, epilog="Example: weave policy trace shop/web shop/db tcp/5432")
@npc_option
@click.pass_context
def policy(ctx: click.Context, npc_socket: str) -> None:
    """Explain, test and apply network policy."""
    ctx.meta["npc_socket"] = npc_socket


policy.add_command(dry_run_policy_change)
policy.add_command(apply)
policy.add_command(suggest)
policy.add_command(list_policies)
policy.add_command(get_policies)
policy.add_command(remove_policies)


@policy.command(
    short_help="Explain the verdict for one connection.", epilog="Example: weave policy trace shop/web 10.32.0.7 udp/53"
)
@click.argument("source", metavar="FROM", shell_complete=completion.make_report_completer("endpoint_names"))
@click.argument("destination", metavar="TO", shell_complete=completion.make_report_completer("endpoint_names"))
@click.argument("port", metavar="[PROTOCOL/PORT]", required=False)
@click.argument("request", metavar="[METHOD PATH]", nargs=-1)
@with_output_options
@with_cluster_snapshot
def trace(
    source: str,
    destination: str,
    port: str | None,
    request: tuple[str, ...],
    cluster: ClusterSnapshot,
    kernel: bool,
    namespace: str,
    as_json: bool,
) -> None:
    """Show which policies and rules allow or deny a connection from FROM to TO.

    An endpoint is NAMESPACE/POD, a pod in the namespace of -n, an address, or anything that `weave trace` accepts.
    TO may also be a service, a published port of this host as IP:PORT, or a domain name such as api.example.org.
    PROTOCOL/PORT defaults to tcp/80. To evaluate HTTP rules, add METHOD and PATH, such as GET /orders, or TLS and a
    server name. The exit status is 0 for both verdicts; scripts can read `allowed` in the JSON output.
    """
    if kernel:
        _refuse_secondary_network_ips(source, destination)
        warn_of_wiped_hosts()
    policies = PolicyIndex(cluster)
    port, http_request = _parse_port_and_l7_request((*filter(None, [port]), *request))
    destination, port = split_destination(destination, port)
    resolved: Sequence[PodConnection] = ()
    if kernel:
        destination, port = resolve_service_backend(destination, port)
        resolved = resolve_published_port(policies, source, destination, port)
    resolved = resolved or _resolve_connection_arguments(
        policies, source, destination, port, namespace, may_query_router=kernel
    )
    connections = [dataclasses.replace(connection, request=http_request) for connection in resolved]
    kernel = kernel and http_request is None  # the kernel does not see HTTP requests
    loaded = [_query_kernel_verdict(connection) for connection in connections] if kernel else [None]
    if as_json:
        shown = connections.index(explain.sort_denied_first(policies, connections)[0]) if kernel else 0
        print_json({**explain.explain_verdicts_json(policies, connections), "kernel": loaded[shown]})
        return
    lines = [explain.explain_verdicts_text(policies, connections)]
    for connection, verdict in zip(connections, loaded, strict=False):
        lines += _render_kernel_verdict(verdict, f" ({connection.destination.address})" if len(connections) > 1 else "")
    click.echo("\n".join(lines))


@policy.command(
    short_help="Allow one denied connection.", epilog="Example: weave policy allow shop/job shop/db tcp/5432"
)
@click.argument("source", metavar="FROM", shell_complete=completion.make_report_completer("endpoint_names"))
@click.argument("destination", metavar="TO", shell_complete=completion.make_report_completer("endpoint_names"))
@click.argument("port", metavar="PROTOCOL/PORT")
@namespace_option
def allow(source: str, destination: str, port: str, namespace: str) -> None:
    """Add a policy that allows FROM to connect to one port of TO, and changes nothing else.

    The rule covers all replicas of both workloads. A container outside Compose needs the label `app`. The rule is
    stored beside the policy that denies the connection: in the network's set, in Kubernetes, or in this host's policy
    directory. `weave policy ls` lists it.
    """
    cluster = fetch_running_snapshot(npc_socket_path())
    policies, report = PolicyIndex(cluster), router_client().report()
    source = _resolve_workload(report, policies, source)
    if not names_service_port(cluster, destination, parse_port(port), namespace):
        destination = _resolve_workload(report, policies, destination)
    connections = _resolve_connection_arguments(policies, source, destination, port, namespace, may_query_router=True)
    workloads, ranges = workloads_by_container(report), _list_container_ranges(report)
    planned = dict.fromkeys(
        step for connection in connections for step in plan_allow_policies(cluster, connection, workloads, ranges)
    )
    if not planned:
        raise LocalError(
            "nothing was applied: no policy on this host denies the connection; if a policy file of another host "
            "denies it, run the command there"
        )
    for origin, allowing in planned:
        apply_allow_policy(allowing, origin)


def _resolve_workload(report: Report, policies: PolicyIndex, argument: str) -> str:
    """Return a pod of the workload that the web UI shows under a name; any other argument unchanged."""
    members = (row for row, member in endpoints_with_workloads(report) if member.workload_name == argument)
    address = next((address for row in members for address in endpoint_ips(row)), None)
    return argument if address is None else _address_to_pod_name(policies, address)


def _list_container_ranges(report: Report) -> list[IPNetwork]:
    """Return the IP ranges of the local cluster and of the joined clusters."""
    local = (ring["Range"] for ring in (report["IPAM"], report["IPAM6"]) if ring)
    return [*map(ip_network, (*local, *(text for row in report.get("Clusters", ()) for text in row["Ranges"])))]


def _refuse_secondary_network_ips(source: str, destination: str) -> None:
    """Raise `NotFound` if the source or destination is an IP in a secondary network, where no policy applies.

    The check is skipped if no router is running.
    """
    with suppress(Unreachable):
        reject_secondary_ips(
            [
                SecondaryInterfaceAttachment(**{**row, "addresses": tuple(row["addresses"])})
                for row in fetch_secondary_interfaces()
            ],
            (source, destination),
        )


def _parse_port_and_l7_request(arguments: tuple[str, ...]) -> tuple[str | None, HttpRequest | TlsConnection | None]:
    """Parse the port and the HTTP request or TLS server name from the arguments after FROM and TO."""
    port, http_request = (arguments[0], arguments[1:]) if len(arguments) % 2 else (None, arguments)
    if not http_request:
        return port, None
    if len(http_request) == 2 and http_request[0].upper() == "TLS":
        return port, TlsConnection(http_request[1].lower())
    if len(http_request) != 2 or not http_request[1].startswith("/"):
        raise click.UsageError(
            "invalid request: write METHOD and PATH, such as GET /orders, or TLS and a server name, "
            "such as TLS api.example.org"
        )
    return port, HttpRequest(http_request[0].upper(), http_request[1])


def _resolve_connection_arguments(
    policies: PolicyIndex, source: str, destination: str, port: str | None, namespace: str, *, may_query_router: bool
) -> Sequence[PodConnection]:
    """Return the connections that the arguments FROM, TO and PORT describe.

    With `may_query_router`, the router resolves names that are not in the policy manifests.
    """
    selected = None if port is None else parse_port(port)
    try:
        connections = resolve_connection_query(policies, source, destination, selected, namespace)
        if not may_query_router or not (connections[0].source.domain_name or connections[0].destination.domain_name):
            return connections
    except UnknownEndpointError:
        if not may_query_router:
            raise
    sender, receiver = _resolve_source_and_destination(policies, source, destination)
    connections = resolve_connection_query(policies, sender, receiver, selected, namespace)
    name = connections[0].destination.domain_name
    versions = {connection.source.address.version for connection in connections if connection.source.address}
    return [
        connection
        for address in (resolve_own_name(name) if name else ())
        if ip_address(address).version in versions
        for connection in resolve_connection_query(policies, sender, address, selected, namespace)
    ] or [resolved for connection in connections for resolved in _resolve_for_internet_entry(policies, connection)]


def _resolve_for_internet_entry(policies: PolicyIndex, connection: PodConnection) -> list[PodConnection]:
    """Add the IPs of the destination's name if the source has `@internet`, whose verdict depends on the IP."""
    name, source = connection.destination.domain_name, connection.source
    if not name or source.address is None or not has_internet_entry(policies.snapshot, source.pod):
        return [connection]
    servers = (
        dataclasses.replace(policies.endpoint_at(address), domain_name=name)
        for address in resolve_external_name(name)
        if address.version == source.address.version
    )
    return [dataclasses.replace(connection, destination=server) for server in servers] or [connection]


def _resolve_source_and_destination(policies: PolicyIndex, source: str, destination: str) -> tuple[str, str]:
    """Ask the router to resolve a source and a destination to pods or IPs. Unresolved names stay unchanged."""
    try:
        sender, receiver = resolve_endpoint_addresses(source, destination)
    except Unreachable:
        return source, destination
    except Refused:  # the router does not trace from or to an external domain name, or a name of another cluster
        return _resolve_to_pod_or_ip(policies, source, destination), _resolve_to_pod_or_ip(
            policies, destination, source
        )
    return _address_to_pod_name(policies, sender), _address_to_pod_name(policies, receiver)


def _resolve_to_pod_or_ip(policies: PolicyIndex, argument: str, other: str) -> str:
    """Ask the router to resolve one endpoint of a connection. `other` is the argument for the other endpoint."""
    with suppress(Refused, Unreachable):
        return _address_to_pod_name(policies, resolve_endpoint_addresses(argument, "host")[0])
    return resolve_remote_cluster_ip(argument, prefers_ipv6=":" in other)


def _address_to_pod_name(policies: PolicyIndex, address: str) -> str:
    pod = policies.endpoint_at(ip_address(address)).pod
    return address if pod is None else f"{pod.namespace}/{pod.name}"


@policy.command(epilog="Example: weave policy table tcp/80")
@click.argument("port", metavar="[PROTOCOL/PORT]", required=False)
@with_output_options
@with_cluster_snapshot
def table(port: str | None, cluster: ClusterSnapshot, as_json: bool, **_: object) -> None:
    """Show which pods may connect to each other. With a port, show the result as a matrix."""
    selected = None if port is None else parse_port(port)
    tables = [
        (family, reachability.reachability_table(cluster, family)) for family in reachability.pod_ip_families(cluster)
    ]
    requests = {family: allowed_requests.list_allowed_http_requests(cluster, family) for family, _ in tables}
    if as_json:
        print_json(
            [
                {
                    **reachability.reachability_table_json(reaches, family),
                    "requests": allowed_requests.allowed_http_requests_json(requests[family]),
                }
                for family, reaches in tables
            ]
        )
        return
    for family, reaches in tables:
        if len(tables) > 1:
            click.echo(f"IPv{family}")
        click.echo(
            reachability.reachability_table_text(reaches)
            if selected is None
            else reachability.reachability_grid_text(reaches, *selected)
        )
        limited = allowed_requests.format_allowed_http_requests(requests[family], selected)
        if limited:
            click.echo(f"only these requests\n{limited}")


@policy.command(
    short_help="Show what new policies would open and close.", epilog="Example: weave policy diff new-policy.yaml"
)
@click.argument("files", nargs=-1, required=True, metavar="FILE...", type=click.Path(path_type=Path))
@click.option("--replace", is_flag=True, help="Treat FILEs as the complete set of policies, without any others.")
@origin_option
@with_output_options
@with_cluster_snapshot
def diff(
    files: Sequence[Path],
    replace: bool,
    origin: str | None,
    cluster: ClusterSnapshot,
    kernel: bool,
    namespace: str,
    as_json: bool,
) -> None:
    """Show which connections would open and which would close if the policies in FILEs were applied.

    A FILE may be a directory, or `-` for standard input.
    """
    data = read_manifest_bytes(files)
    if kernel and origin != "host":
        refuse_oversized_files(data.values(), is_preview=True)
    change = manifests_to_snapshot({path: parse_manifest_file(path, text, namespace) for path, text in data.items()})
    if not change.policies and not change.cluster_policies:
        warn(f"there is no policy in {', '.join(map(str, files))}")
    before, after = preview_change_from_snapshot(
        cluster, change, replace=replace, origin=PolicyOrigin(origin) if origin else None
    )
    changes = [
        (family, reachability.diff_reachability(before, after, family))
        for family in reachability.pod_ip_families(before)
    ]
    requests = {family: allowed_requests.diff_allowed_http_requests(before, after, family) for family, _ in changes}
    if as_json:
        print_json(
            [
                {
                    **reachability.reachability_diff_json(family_changes, family),
                    "requests": allowed_requests.http_access_changes_json(requests[family]),
                }
                for family, family_changes in changes
            ]
        )
        return
    for family, family_changes in changes:
        if len(changes) > 1:
            click.echo(f"IPv{family}")
        if family_changes or not requests[family]:
            click.echo(reachability.reachability_diff_text(family_changes))
        if requests[family]:
            click.echo(allowed_requests.http_access_changes_text(requests[family]))


@policy.command(short_help="Show the policy controller's status and warnings.", epilog="Example: weave policy status")
@with_output_options
def status(as_json: bool) -> None:
    """Show the status of the policy controller, and warnings about policies."""
    try:
        report = query_npc(npc_socket_path(), "status")
    except NotRunning:
        if (policies := fetch_set_of_host_without_npc()) is None:
            raise
        report = status_without_npc(has_objects=bool(policies["Objects"]))
    warn_of_wiped_hosts()
    if as_json:
        print_json(report)
        return
    for message in status_messages(report):
        click.echo(message)


# The verdict of the loaded ruleset


def _query_kernel_verdict(connection: PodConnection) -> dict[str, object] | None:
    """Return the verdict of this host's nftables ruleset for a connection; None if an endpoint has no address."""
    source = connection.source.address
    destination = connection.destination.address
    if source is None or destination is None:
        return None
    port = {} if connection.protocol is None else {"proto": connection.protocol.value, "port": str(connection.port)}
    client = {"unknown_client": "true"} if connection.source.is_unknown_client else {}
    with suppress(NotRunning):  # this host has no policy to enforce
        return query_npc(npc_socket_path(), "kernel", src=str(source), dst=str(destination), **port, **client)
    return None


def _render_kernel_verdict(loaded: dict[str, object] | None, which: str) -> list[str]:
    if loaded is None:
        return []
    state = "" if loaded.get("intact") else ", whose rules are being repaired"
    lines = ["", f"verdict of the nftables rules on this host{state}{which}:"]
    for direction in ("egress", "ingress"):
        decided = loaded.get(direction)
        if not isinstance(decided, dict) or not decided.get("here"):
            lines.append(f"  {direction}: not enforced by this host, because the endpoint is not a local pod")
            continue
        why = f", {decided['rule']}" if decided.get("rule") else ""
        lines.append(f"  {direction}: {'allowed' if decided.get('allowed') else 'denied'}{why}")
    return lines
