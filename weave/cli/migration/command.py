"""`weave from-weave-net`: read Kubernetes objects, and print Helm values with comments."""

import json
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

import click
import yaml

from weave.cli.migration.policies import describe_policy_changes
from weave.cli.migration.settings import ChartSettings, translate_daemonset
from weave.cli.policy.manifests import read_manifest_bytes
from weave.errors import LocalError
from weave.kube.resource import Object, as_list, as_mapping


@click.command("from-weave-net")
@click.argument("file", type=click.Path(path_type=Path, allow_dash=True))
def from_weave_net(file: Path) -> None:
    """Print Helm values with the settings of Weave Net's DaemonSet.

    FILE has the output of `kubectl get ds,netpol -A -o json`; `-` is standard input. Comments list the settings
    without an equivalent, and the policies whose effect changes. The command changes nothing, and needs no router.

    \b
    Example: weave from-weave-net objects.json > values.yaml
    """
    objects = [entry for path, data in read_manifest_bytes([file]).items() for entry in _parse_objects(path, data)]
    settings = translate_daemonset(objects)
    click.echo(yaml.safe_dump(settings.helm_values(), sort_keys=False), nl=False)
    for heading, lines in _comments(settings, objects):
        click.echo(f"\n# {heading}:")
        for line in lines or ["none"]:
            click.echo(f"#   {line if line.isprintable() else ascii(line)}")


def _parse_objects(path: Path, data: bytes) -> list[Object]:
    try:
        document = as_mapping(json.loads(data))
    except (ValueError, RecursionError) as exc:
        raise LocalError(f"cannot parse {path} as JSON; use the output of `kubectl get ds,netpol -A -o json`") from exc
    return [as_mapping(entry) for entry in as_list(document.get("items", [document]))]


def _comments(settings: ChartSettings, objects: Sequence[Object]) -> Iterator[tuple[str, Sequence[str]]]:
    if settings.password_step:
        yield "Copy the password before you install weave", [settings.password_step]
    literals = [f"--from-literal={name}={value}" for name, value in settings.manifest_options().items()]
    command = ["kubectl", "-n", "kube-system", "create", "configmap", "weave-net-options", *literals]
    yield "Only without Helm, set the options before you apply the manifest", [shlex.join(command)]
    yield "Settings without an equivalent", settings.omitted
    if settings.enforces_policy:
        policies = [entry for entry in objects if entry.get("kind") == "NetworkPolicy"]
        changes = [change for policy in policies for change in describe_policy_changes(policy)]
        yield f"Network policies whose effect changes ({len(policies)} read)", changes
