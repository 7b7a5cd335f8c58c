"""`weave policy try` and `suggest`: evaluate or generate policies from recorded flows."""

from collections.abc import Sequence
from pathlib import Path

import click

from weave.api.monitoring.flows import FlowReport, matches_client_or_server
from weave.api.text.formatting import format_port
from weave.cli import completion
from weave.cli.common import print_json, with_output_options
from weave.cli.policy.backends import expand_services_to_backends, resolve_to_selector_or_ip
from weave.cli.policy.flow_history import read_flow_history
from weave.cli.policy.labels import print_suggested_labels
from weave.cli.policy.manifests import preview_change_from_files, warn
from weave.cli.policy.options import origin_option, since_option, with_cluster_snapshot
from weave.errors import LocalError
from weave.npc.explain import replay as replaying
from weave.npc.explain.change_effects import format_newly_allowed_traffic, newly_allowed_traffic
from weave.npc.explain.suggestions.suggestion import select_flows_to_allow
from weave.npc.explain.suggestions.suggestion import suggest_policies as suggested
from weave.npc.explain.suggestions.suggestion_yaml import suggestion_json, suggestion_yaml
from weave.npc.policy.model import ClusterSnapshot, PolicyOrigin


@click.command(
    "try",
    short_help="Test policies against the recorded connections.",
    epilog="Example: weave policy try new-policy.yaml",
)
@click.argument("files", nargs=-1, metavar="[FILE...]", type=click.Path(path_type=Path))
@click.option(
    "--remove",
    multiple=True,
    metavar="POLICY",
    help="Try without this policy: [NAMESPACE/]NAME, or the name of a ClusterNetworkPolicy. Repeatable.",
)
@click.option("--replace", is_flag=True, help="Treat FILEs as the complete set of policies, without any others.")
@origin_option
@since_option
@with_output_options
@with_cluster_snapshot
def dry_run_policy_change(
    files: Sequence[Path],
    remove: Sequence[str],
    replace: bool,
    origin: str | None,
    since: str,
    cluster: ClusterSnapshot,
    namespace: str,
    as_json: bool,
    **_: object,
) -> None:
    """Show which recorded connections the policies in FILEs would deny, and which traffic they would newly allow.

    The command replays the flows that all reachable hosts have recorded, and changes nothing. The exit status is 1 if
    any recorded connection would be denied. A FILE may be a directory, or `-` for standard input.
    """
    if not files and not remove:
        raise click.UsageError("nothing to test: specify policy files, or a policy to --remove")
    before, after = preview_change_from_files(
        cluster, files, remove, namespace, replace=replace, origin=PolicyOrigin(origin) if origin else None
    )
    record = read_flow_history(since)
    replayed = replaying.replay_flows(before, after, record.flows, record.container_by_ip)
    for gap in record.missing_flow_warnings:
        warn(gap)
    opened = newly_allowed_traffic(before, after)
    if as_json:
        print_json({**replaying.replay_json(replayed), "allows": opened, "missing": list(record.missing_flow_warnings)})
    else:
        click.echo(replaying.replay_text(replayed))
        if opened:
            click.echo(f"\n{format_newly_allowed_traffic(opened)}")
    if replayed.newly_denied:
        raise LocalError(
            f"the change would deny {len(replayed.newly_denied)} of {replayed.evaluated_count} recorded flows"
        )


@click.command(
    short_help="Write policies from the recorded connections.",
    epilog="Example: weave policy suggest --for shop/db > db.yaml",
)
@click.option(
    "--for",
    "word",
    metavar="WORD",
    default="",
    shell_complete=completion.make_report_completer("endpoint_names"),
    help="Only for these pods: NAMESPACE/POD, a label such as app=db, or any value of `weave flows --to`.",
)
@click.option(
    "--allow",
    multiple=True,
    metavar="WORD",
    shell_complete=completion.make_report_completer("endpoint_names"),
    help="Also allow the denied connections of this client or server. Repeatable.",
)
@click.option(
    "--deny",
    multiple=True,
    metavar="WORD",
    shell_complete=completion.make_report_completer("endpoint_names"),
    help="Do not allow the connections of this client or server. Repeatable.",
)
@click.option(
    "--labels", "as_labels", is_flag=True, help="Print the label weave.egress of each workload, instead of policies."
)
@since_option
@with_output_options
@with_cluster_snapshot
def suggest(
    word: str,
    allow: Sequence[str],
    deny: Sequence[str],
    as_labels: bool,
    since: str,
    cluster: ClusterSnapshot,
    namespace: str,
    as_json: bool,
    **_: object,
) -> None:
    """Write policies that allow exactly the connections that were recorded.

    Each workload with connections gets one NetworkPolicy. Without --for, kube-system is skipped. Review the policies
    before you apply them: they allow every recorded connection, wanted or not. Traffic that the current policies deny
    stays denied, unless you name it with --allow.

    With --labels, each Docker or Podman workload gets a label for its outbound connections, to paste into its Compose
    file. The command edits no file.
    """
    record = read_flow_history(since)
    for gap in record.missing_flow_warnings:
        warn(gap)
    if as_labels:
        print_suggested_labels(cluster, record, word, namespace, allow=allow, deny=deny, since=since, as_json=as_json)
        return
    denied = expand_services_to_backends(deny)
    flows = select_flows_to_allow(record.flows, expand_services_to_backends(allow), denied)
    unwanted = [flow for flow in select_flows_to_allow(record.flows) if matches_client_or_server(flow, denied)]
    suggestion = suggested(
        cluster,
        flows,
        record.container_by_ip,
        resolve_to_selector_or_ip(word),
        namespace,
        unwanted=unwanted,
        workload_by_container=record.workload_by_container,
    )
    if suggestion.unresolved_flows:
        warn(
            f"{len(suggestion.unresolved_flows)} recorded flows are skipped, "
            "because their client or server no longer exists"
        )
    for name in _name_flows(suggestion.flows_that_would_widen_access):
        warn(
            f"no rule is suggested for {name}: the current policies already restrict this traffic, and suggestions "
            "never lift a restriction"
        )
    for name in _name_flows(suggestion.flows_denied_by_labels):
        warn(f"{name} stays denied, because no policy can widen a label; add the peer to weave.allow or weave.egress")
    if not suggestion.policies:
        whose = f" of {word}" if word else ""
        raise LocalError(f"no connections{whose} were recorded in the last {since}, so nothing can be suggested")
    if as_json:
        print_json(suggestion_json(suggestion))
    else:
        click.echo(suggestion_yaml(suggestion, since))


def _name_flows(flows: Sequence[FlowReport]) -> list[str]:
    names = (
        f"{flow['From']['Name']} → {flow['To']['Name']} {format_port(flow['Protocol'], flow['Port'])}" for flow in flows
    )
    return list(dict.fromkeys(names))
