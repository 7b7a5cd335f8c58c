"""`weave policy ls`, `get` and `rm`: the policies of the network, of this host's files, and of container labels."""

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import click
import yaml

from weave.api.client import NotRunning
from weave.api.policy_set import LOCAL_PREFIX, PolicyEditReport
from weave.cli.common import detect_terminal, print_json, router_client, with_output_options
from weave.cli.policy.controller import query_npc
from weave.cli.policy.manifests import warn
from weave.cli.policy.network_set import (
    enforcement_json,
    fetch_enforcement,
    fetch_npc_status,
    fetch_policy_set,
    fetch_running_snapshot,
    find_policy_directory,
    print_enforcement,
    read_policy_files,
    require_enforcement,
    warn_of_wiped_hosts,
)
from weave.cli.policy.options import namespace_option, npc_socket_path
from weave.cli.tables import UNLIMITED_SCREEN
from weave.errors import LocalError, WeaveError
from weave.npc.explain.listing import build_listing

NETWORK = "network"
LOCAL = "local"
FILE = "file"
LABEL = "label"


@dataclass(frozen=True, slots=True)
class ListedPolicy:
    """A policy, or a namespace of the network's set."""

    kind: str
    name: str
    """`NAMESPACE/NAME`, or the name of a cluster-wide object."""
    source: str
    host: str
    """The host of the last edit."""
    time: int | None
    definition: object
    """The manifest, or the labels of a container."""
    path: str = ""
    lost_edits: Sequence[PolicyEditReport] = ()

    @property
    def prefix(self) -> str:
        """Return the prefix that distinguishes a local policy from the network's policy of the same name."""
        return LOCAL_PREFIX if self.source == LOCAL else ""


@click.command("ls", short_help="List the policies and their sources.", epilog="Example: weave policy ls")
@with_output_options
def list_policies(as_json: bool) -> None:
    """List the policies of the network, of this host's files, and of the containers' labels."""
    policies = [*_list_network_policies(), *_list_other_policies()]
    warn_of_wiped_hosts()
    if as_json:
        print_json([_policy_json(policy) for policy in policies])
    elif policies:
        headings = ("NAME", "KIND", "SOURCE", "HOST", "EDITED", "LOST EDITS")
        click.echo("\n".join((detect_terminal() or UNLIMITED_SCREEN).render_table(headings, list(map(_row, policies)))))
    else:
        click.echo("no policies")


@click.command("get", epilog="Example: weave policy get shop/db")
@click.argument("names", nargs=-1, metavar="[POLICY]...")
@namespace_option
@with_output_options
def get_policies(names: Sequence[str], namespace: str, as_json: bool) -> None:
    """Print policies as YAML. Without POLICY, print all policies of the network, as a file that can be applied.

    A POLICY is NAME, NAMESPACE/NAME or KIND/NAMESPACE/NAME. The prefix local: names a local policy of this host.
    """
    policies = _list_network_policies()
    if names:
        candidates = [*policies, *_list_other_policies()]
        policies = [policy for name in names for policy in _find_policies(candidates, name, namespace)]
    else:
        policies = [policy for policy in policies if policy.source == NETWORK]
    if as_json:
        print_json({"apiVersion": "v1", "kind": "List", "items": [policy.definition for policy in policies]})
    else:
        click.echo("\n".join(line for policy in policies for line in _yaml_document(policy)) or "# no policies")


@click.command("rm", epilog="Example: weave policy rm shop/db")
@click.argument("names", nargs=-1, metavar="[POLICY]...")
@click.option(
    "--all", "removes_all", is_flag=True, help="Remove all policies of the network, and this host's local policies."
)
@namespace_option
@with_output_options
def remove_policies(names: Sequence[str], removes_all: bool, namespace: str, as_json: bool) -> None:
    """Remove policies of the network, on all hosts. The removal is not watched, and is not rolled back.

    A POLICY is NAME, NAMESPACE/NAME or KIND/NAMESPACE/NAME. The prefix local: names a local policy of this host.
    """
    if bool(names) == removes_all:
        raise click.UsageError("specify either the policies to remove, or --all")
    network = _list_network_policies()
    removed = network if removes_all else [_find_removable(network, name, namespace) for name in names]
    request = (
        {"all": True}
        if removes_all
        else {"name": [f"{policy.prefix}{policy.kind} {policy.name}" for policy in removed]}
    )
    router_client().request_or_raise("DELETE", "policy", "set", body=request)
    enforcement = fetch_enforcement(router_client())
    if as_json:
        print_json({"removed": [policy.prefix + policy.name for policy in removed], **enforcement_json(enforcement)})
    else:
        for policy in removed:
            click.echo(f"removed {policy.kind} {policy.prefix}{policy.name}")
        print_enforcement(enforcement)
    require_enforcement(enforcement)


def _list_network_policies() -> list[ListedPolicy]:
    """Return the objects of the set, and this host's local policies."""
    report = fetch_policy_set()
    if not report["Complete"]:
        raise LocalError("this host has not received the network's policies yet; run the command on another host")
    policies = []
    for row in report["Objects"]:
        kind, _, name = row["Name"].partition(" ")
        manifest = _decode_manifest(row["Manifest"] or "")
        policies.append(ListedPolicy(kind, name, NETWORK, row["Host"], row["Time"], manifest, "", row["LostEdits"]))
    local = report.get("LocalPolicies", {})
    host = router_client().report()["Router"]["NickName"] if local else ""
    for key, text in sorted(local.items()):
        kind, _, name = key.partition(" ")
        policies.append(ListedPolicy(kind, name, LOCAL, host, None, _decode_manifest(text)))
    return policies


def _decode_manifest(text: str) -> object:
    """Return the value of a manifest; an invalid one stays text, so that it can still be listed and removed."""
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text


def _list_other_policies() -> list[ListedPolicy]:
    try:
        listing = _fetch_listing()
        files = list(_list_file_policies(listing["manifests"]))
    except WeaveError as exc:
        warn(f"the policies of files and labels are not listed: {exc}")
        return []
    return files + [
        ListedPolicy("NetworkPolicy", row["name"], LABEL, row["host"], None, {"labels": row["labels"]})
        for row in listing["labels"]
    ]


def _fetch_listing() -> Mapping[str, Any]:
    try:
        return query_npc(npc_socket_path(), "listing")
    except NotRunning:
        return build_listing(fetch_running_snapshot(npc_socket_path()), {})


def _list_file_policies(manifests: Mapping[str, object]) -> Iterator[ListedPolicy]:
    """Yield the policies that `weave-npc` enforces from files. A rejected file's policies have no path and no time."""
    if not manifests:
        return
    host = router_client().report()["Router"]["NickName"]
    files = read_policy_files(find_policy_directory(fetch_npc_status(npc_socket_path())))
    places = {str(key): (int(path.stat().st_mtime), str(path)) for path, contents in files for key in contents.objects}
    for key, manifest in manifests.items():
        kind, _, name = key.partition(" ")
        edited_at, path = places.get(key, (None, ""))
        yield ListedPolicy(kind, name, FILE, host, edited_at, manifest, path)


def _find_policies(policies: Sequence[ListedPolicy], argument: str, namespace: str) -> list[ListedPolicy]:
    """Return the policies that an argument names; raise `LocalError` if there is none."""
    name = argument.removeprefix(LOCAL_PREFIX)
    names = (name, f"{namespace}/{name}")
    named = [policy for policy in policies if policy.name in names or f"{policy.kind}/{policy.name}" == name]
    matches = [policy for policy in named if policy.prefix + name == argument]
    if not matches:
        raise LocalError(f"there is no policy {argument}; `weave policy ls` lists the policies")
    return matches


def _find_removable(network: Sequence[ListedPolicy], argument: str, namespace: str) -> ListedPolicy:
    """Return the one object of the network that an argument names; raise `LocalError` with advice otherwise."""
    try:
        matches = _find_policies(network, argument, namespace)
    except LocalError:
        other = _find_policies(_list_other_policies(), argument, namespace)[0]
        advice = "recreate the container without the label" if other.source == LABEL else f"edit {other.path or 'it'}"
        raise LocalError(f"nothing was removed: {other.name} comes from a {other.source}; {advice}") from None
    if len(matches) > 1:
        choices = " or ".join(f"{policy.prefix}{policy.kind}/{policy.name}" for policy in matches)
        raise LocalError(f"nothing was removed: {argument} is ambiguous; write {choices}")
    return matches[0]


def _format_time(unix_time: int | None) -> str:
    return "" if unix_time is None else time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(unix_time))


def _row(policy: ListedPolicy) -> tuple[str, ...]:
    lost = ", ".join(edit["Host"] for edit in policy.lost_edits)
    return (
        policy.prefix + policy.name,
        policy.kind,
        policy.path or policy.source,
        policy.host,
        _format_time(policy.time),
        lost,
    )


def _policy_json(policy: ListedPolicy) -> Mapping[str, object]:
    return {
        "name": policy.name,
        "kind": policy.kind,
        "source": policy.source,
        "path": policy.path,
        "host": policy.host,
        "edited": _format_time(policy.time) or None,
        "lost_edits": [{"host": edit["Host"], "edited": _format_time(edit["Time"])} for edit in policy.lost_edits],
    }


def _yaml_document(policy: ListedPolicy) -> Iterator[str]:
    """Yield a policy as YAML, followed by its lost edits as comments."""
    edited = "" if policy.time is None else f", edited at {_format_time(policy.time)}"
    yield "---"
    yield f"# source: {policy.source}{edited} on {policy.host}"
    yield from _yaml_lines(policy.definition)
    for edit in policy.lost_edits:
        action = "removal" if edit["Manifest"] is None else "edit"
        yield f"# This {action} at {_format_time(edit['Time'])} on {edit['Host']} is not in force."
        if edit["Manifest"] is not None:
            yield from (f"#   {line}" for line in _yaml_lines(_decode_manifest(edit["Manifest"])))


def _yaml_lines(value: object) -> list[str]:
    return str(yaml.safe_dump(value)).splitlines()
