"""Generate the reference's tables and the registry of the packet path from the code. `make format` runs it."""

import argparse
import re
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from scripts.helm_values import documented_values
from scripts.metric_declarations import read_metric_declarations
from scripts.packet_stages import STAGES
from tests.unit.api.fake import OPERATIONS
from weave.api import codes
from weave.api.diagnosis.findings import FindingType
from weave.api.diagnosis.severity import BROKEN, NOTE, OK, RULES, WARNING, default_severity
from weave.api.server.operations import Operation
from weave.cli.app import GROUPS, OLDER_SPELLINGS, weave
from weave.cli.diagnosis.finding_help import describe_fix, describe_meaning
from weave.config.options import argparse_actions_by_option, build_parser
from weave.install.kernel import REQUIRED_OPTIONS
from weave.install.kernel_features import FEATURE_OPTIONS
from weave.mesh.handshake.reasons import RefusalReason
from weave.nft.marks import MARKS, Mark
from weave.nft.routing import RESERVATIONS, Reservation

ROOT = Path(__file__).resolve().parents[1]
NOTICE = "<!-- Generated from the code by scripts/reference.py. Do not edit. -->"
SEVERITY_LABELS = {BROKEN: "`BROKEN`", WARNING: "`?`", NOTE: "`note`", OK: "`ok`"}
OPTION_DETAILS = tomllib.loads((ROOT / "scripts" / "option_details.toml").read_text(encoding="utf-8"))
COMMAND_DETAILS = tomllib.loads((ROOT / "scripts" / "command_details.toml").read_text(encoding="utf-8"))
FINDING_SUBJECTS = {
    codes.containers: "Containers",
    codes.network_options: "Docker networks",
    codes.dns: "DNS",
    codes.sites: "Sites",
    codes.ingress: "Published ports and requests to sites",
    codes.services: "Services, VIPs and egress IPs",
    codes.policy: "Network policy",
    codes.probes: "Probes",
    codes.paths: "Routes and paths",
    codes.firewall: "Firewalls",
    codes.hosts: "Hosts",
    codes.mesh: "Peers and links",
    codes.ipam: "IP allocation",
    codes.router: "The router",
    codes.clusters: "Joined clusters",
    codes.kubernetes: "Kubernetes",
}
"""The modules of the catalogue of findings, each with its heading."""


def render_table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return a Markdown table."""
    lines = [headings, ["---"] * len(headings), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines)


def render_commands() -> Iterator[str]:
    """Yield the paragraphs of the page of commands."""
    yield "# Commands"
    yield "This page has the text of `weave help COMMAND`, and further limits. Defaults are in parentheses."
    yield COMMAND_DETAILS["weave"]
    root = click.Context(weave, info_name="weave")
    yield from _render_command_options(root)
    for heading, names in GROUPS.items():
        yield f"## {heading}"
        for name in names:
            yield from _render_command(root, name)
    yield "## Older spellings"
    rows = [(f"`weave {older}`", f"`weave {current}`") for older, current in OLDER_SPELLINGS.items()]
    rows += [("`weave install --join HOST`", "`weave join HOST`"), ("`weave install --undo`", "`weave uninstall`")]
    yield render_table(("still works", "current spelling"), rows)


def _render_command(parent: click.Context, name: str, prefix: str = "weave") -> Iterator[str]:
    command = parent.command.get_command(parent, name)
    context = click.Context(command, parent=parent, info_name=name)
    path = f"{prefix} {name}"
    yield f"### {path}"
    yield f"    {path} {' '.join(command.collect_usage_pieces(context))}"
    for paragraph in (command.help or "").split("\n\n"):
        if "\b" in paragraph:  # click's marker for preformatted text
            lines = paragraph.replace("Example:", "").strip("\b\n ").splitlines()
            yield "\n".join(f"    {line.strip()}" for line in lines)
        else:
            yield _quote_options(paragraph)
    yield from _render_command_options(context)
    if path in COMMAND_DETAILS:
        yield COMMAND_DETAILS[path]
    if isinstance(command, click.Group):
        for subcommand in command.list_commands(context):
            yield from _render_command(context, subcommand, path)
    elif command.epilog:
        yield "Example:"
        yield "    " + command.epilog.removeprefix("Example: ").replace("   (", "   # (")


def _render_command_options(context: click.Context) -> Iterator[str]:
    records = filter(None, (parameter.get_help_record(context) for parameter in context.command.params))
    rows = [(f"`{option}`", _quote_options(text)) for option, text in records if option.startswith("-")]
    if rows:
        yield render_table(("option", "meaning"), rows)


def _quote_options(text: str) -> str:
    """Put a help text on one line, and format the options outside its code spans as code."""
    spans = " ".join(text.split()).split("`")
    spans[::2] = [re.sub(r"(?<![\w-])--[a-z](?:[a-z-]|\.(?=[a-z]))*(?:=\w+)?", r"`\g<0>`", span) for span in spans[::2]]
    return "`".join(spans)


def render_options() -> Iterator[str]:
    """Yield the paragraphs of the page of router options."""
    yield "# Router options"
    yield (
        "On an installed host, set an option with `weave config set OPTION VALUE`. `weave install`, `weave join`, "
        "`weave launch` and `weave router` accept the same options."
    )
    yield (
        "`PEER` is the name or IP of a host, with an optional port: `host2:6783`, `[2001:db8::1]:6783`. Addresses "
        "with an IPv6 zone identifier (`%eth0`) are rejected, except for a link-local `PEER`."
    )
    if unknown := sorted(OPTION_DETAILS.keys() - argparse_actions_by_option().keys()):
        raise SystemExit(f"scripts/option_details.toml describes unknown options: {', '.join(unknown)}")
    for group in build_parser()._action_groups[2:]:  # after argparse's own groups
        yield f"## {group.title.capitalize()}"
        shown = [action for action in group._group_actions if action.help != argparse.SUPPRESS]
        yield render_table(("option", "meaning"), [_option_row(action) for action in shown])


def _option_row(action: argparse.Action) -> tuple[str, str]:
    value = "" if action.nargs == 0 else f" {action.metavar or action.dest.upper()}"
    spellings = ", ".join(f"`{name}{value}`" for name in action.option_strings)
    meaning = _quote_options(action.help % {"default": action.default})
    details = OPTION_DETAILS.get(action.option_strings[0])
    return spellings, f"{meaning}. {details}" if details else meaning


def render_findings() -> Iterator[str]:
    """Yield the paragraphs of the page of findings. Each code is a heading, so that it has an anchor."""
    yield "# Findings"
    yield (
        "Each finding of `weave check` has a code, which `weave help CODE` also explains. Match on the code in scripts "
        "and alerts, because messages may change. Each entry has the default [severity](#severity-rules), the "
        "meaning and the fix. Words in capitals stand for values."
    )
    problems = {code for code in codes.finding_types_by_code() if default_severity(code) != OK}
    for module, heading in FINDING_SUBJECTS.items():
        yield f"## {heading}"
        declared = {value.code for value in vars(module).values() if isinstance(value, FindingType)}
        for code in sorted(declared & problems):
            yield f"### {code}\n{_render_finding(codes.finding_types_by_code()[code])}"
    yield "## Severity rules"
    yield (
        "A finding has the severity of its code, unless one of these rules applies. The first rule that applies "
        "decides. `weave check --verbose` and the JSON key `Rule` name that rule."
    )
    rules = [(f"`{rule.qualifier}`", rule.condition, SEVERITY_LABELS[rule.severity]) for rule in RULES]
    yield render_table(("rule", "applies if", "severity"), rules)


def _render_finding(finding_type: FindingType) -> str:
    entry = f"{SEVERITY_LABELS[default_severity(finding_type.code)]} {describe_meaning(finding_type)}."
    if fix := describe_fix(finding_type):
        entry += f" **Fix:** {fix}"
    return _quote_options(entry)


def render_packet_path() -> Iterator[str]:
    """Yield the paragraphs of the page of the packet path. The text above its registry is written by hand."""
    yield _read_until("dev/packet-path", "## Registry")
    yield "## Registry"
    yield "### Stages"
    yield (
        "At each hook, the lowest priority runs first. `weave/nft/hooks.py` lists every base chain in that order. "
        "All NAT chains run in the stage DNAT or SNAT; their own priorities only order them within that stage."
    )
    stages = [(stage.name, ", ".join(stage.hooks), _format_range(stage.priorities), stage.purpose) for stage in STAGES]
    yield render_table(("stage", "hooks", "priorities", "purpose"), stages)
    yield "### Marks"
    yield "`weave/nft/marks.py` also lists the chains that read and clear each mark."
    for kind in dict.fromkeys(mark.kind for mark in MARKS):
        rows = [_mark_row(mark) for mark in MARKS if mark.kind == kind]
        yield render_table((f"{kind} mark", "value", "meaning", "set in", "also used by"), rows)
    yield "### Routing tables, rules and queues"
    yield render_table(("namespace", "kind", "number", "purpose"), [*map(_reservation_row, RESERVATIONS)])


def _format_range(numbers: range, template: str = "{}") -> str:
    return " to ".join(map(template.format, sorted({numbers[0], numbers[-1]})))


def _mark_row(mark: Mark) -> tuple[str, ...]:
    value = _format_range(mark.values, "`{:#010x}`") + (f", mask `{mark.mask:#010x}`" if mark.field_mask else "")
    tables = sorted({f"`{table.name}`" for table in mark.set_by})
    return f"`{mark.name}`", value, mark.purpose, ", ".join(tables), mark.other_users


def _reservation_row(reservation: Reservation) -> tuple[str, ...]:
    first, count = reservation.first, reservation.count
    numbers = f"from {first}" if count is None else _format_range(range(first, first + count))
    return reservation.namespace.value, reservation.kind.value, numbers, reservation.purpose


def render_bridge_differences() -> Iterator[str]:
    """Yield the paragraphs of the page of the differences that the differential test accepts."""
    yield "# Differences from Docker's bridge driver"
    yield (
        "A test starts the Compose files in `tests/docker/differential/projects/` on the bridge driver and on weave, "
        "on one host and split over two. It compares what each container resolves, binds, reaches and sees as its "
        "client, also after `docker compose restart`. Any difference that this table does not list fails the test. "
        "For limits on subnets and options, see the [options of Docker](runtime-options.md#supported-docker-options)."
    )
    accepted = tomllib.loads((ROOT / "tests/docker/differential/accepted.toml").read_text(encoding="utf-8"))
    rows = [(row["what"], row["reason"], row["remedy"]) for row in accepted["difference"]]
    yield render_table(("with weave", "reason", "remedy"), rows)


def render_api() -> Iterator[str]:
    """Yield the paragraphs of the page of API routes. The text above its operations is written by hand."""
    yield _read_until("reference/api", "## Operations")
    yield "## Operations"
    for tag in sorted({operation.openapi_tag for operation in OPERATIONS}):
        yield f"### {tag}"
        rows = [_operation_row(operation) for operation in OPERATIONS if operation.openapi_tag == tag]
        yield render_table(("method", "path", "operation", "returns", "arguments"), rows)


def _operation_row(operation: Operation) -> tuple[str, ...]:
    summary = operation.summary + (" (*metrics port*)" if operation.is_on_metrics_port else "")
    arguments = ", ".join(f"`{spec.name}`" for spec in operation.all_argument_specs)
    response = _quote_options(operation.response_description)
    return operation.method, f"`{operation.path}`", _quote_options(summary), response, arguments


def render_metrics() -> Iterator[str]:
    """Yield the paragraphs of the page of metrics."""
    yield "# Metrics"
    yield (
        "A name that ends in `_total` is a counter. The other metrics are gauges, except for the histogram "
        "`weave_api_request_duration_seconds`. See also the [alerts and the dashboard](../monitoring.md)."
    )
    metrics = read_metric_declarations()
    for heading, prefix in (("Router", "weave_"), ("Policy controller", "weavenpc_")):
        yield f"## {heading}"
        rows = [
            (f"`{metric.name}`", ", ".join(f"`{label}`" for label in metric.labels), metric.help)
            for metric in metrics
            if metric.name.startswith(prefix)
        ]
        yield render_table(("metric", "labels", "meaning"), rows)
    yield "## Further metrics of the router"
    further_rows = [
        ("`weave_dns_..._total`", "One metric for each of the report's `DNS.Counters`."),
        ("`weave_ips`, `weave_max_ips`, `weave_ipam_...`", 'For the IPv6 range, these have the label `family="6"`.'),
        ("`process_...`", "The standard metrics of CPU time, memory and file descriptors."),
    ]
    yield render_table(("metric", "meaning"), further_rows)


def render_connection_states() -> Iterator[str]:
    """Yield the paragraphs of the page of connection states. The text above its refusals is written by hand."""
    yield _read_until("reference/connection-states", "## Refusal reasons")
    yield "## Refusal reasons"
    yield "Both peers show the message of a refused handshake, and count it in `weave_handshake_failures_total`."
    rows = [(f"`{reason.name.lower()}`", _quote_options(reason.message)) for reason in RefusalReason]
    yield render_table(("reason", "message"), rows)


def render_kernel_options() -> Iterator[str]:
    """Yield the paragraphs of the page of kernel options."""
    yield "# Kernel options"
    yield (
        "Each option may be built in or a module. The kernels of Debian and Ubuntu have all of them. `weave install` "
        "and `weave join` probe the options. They stop if a required option is missing, and name each feature that "
        "lacks an option."
    )
    for heading, options in (("Required", REQUIRED_OPTIONS), ("For some features", FEATURE_OPTIONS)):
        yield f"## {heading}"
        rows = [(re.sub(r"CONFIG_\w+", r"`\g<0>`", option.name), _quote_options(option.purpose)) for option in options]
        yield render_table(("option", "needed for"), rows)


def _read_until(page: str, heading: str) -> str:
    """Return the hand-written part of a page, which ends at a heading."""
    return (ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8").partition(f"\n{heading}\n")[0].rstrip()


def render_helm_values() -> Iterator[str]:
    """Yield the paragraphs of the page of the chart's values."""
    yield "# Helm values"
    yield "Each feature of the [chart](../kubernetes.md#helm) adds its own [permissions](kubernetes-permissions.md)."
    values = documented_values((ROOT / "deploy/helm/weave/values.yaml").read_text(encoding="utf-8"))
    rows = [(f"`{name}`", _quote_options(comment), f"`{default}`") for name, comment, default in values]
    yield render_table(("value", "meaning", "default"), rows)


def render_pages() -> dict[Path, str]:
    """Return the text of each generated page."""
    pages = {
        "reference/commands": render_commands,
        "reference/options": render_options,
        "reference/findings": render_findings,
        "reference/api": render_api,
        "reference/metrics": render_metrics,
        "reference/connection-states": render_connection_states,
        "reference/kernel-options": render_kernel_options,
        "reference/bridge-differences": render_bridge_differences,
        "reference/helm-values": render_helm_values,
        "dev/packet-path": render_packet_path,
    }
    return {ROOT / "docs" / f"{name}.md": "\n\n".join([*render(), NOTICE]) + "\n" for name, render in pages.items()}


if __name__ == "__main__":
    for page, content in render_pages().items():
        page.write_text(content, encoding="utf-8")
