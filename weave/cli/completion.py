"""Complete containers, hosts and DNS names in the shell.

A completion never fails and has a short timeout. If the router or runtime does not respond, there are no candidates.
"""

from collections.abc import Callable
from typing import Literal, cast

import click

from weave.api.client import Client
from weave.api.text import completion
from weave.cli.containers.resolve import list_container_and_netns_names
from weave.errors import WeaveError

RESPONSE_TIMEOUT_S = 2.0
Complete = Callable[[click.Context, click.Parameter, str], list[str]]
CandidateKind = Literal[
    "attached_container_ids", "configured_peer_addresses", "dns_names", "endpoint_names", "host_names", "service_names"
]


def complete_running_containers(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:  # noqa: ARG001
    """Complete the names of running containers and network namespaces."""
    return [word for word in list_container_and_netns_names() if word.startswith(incomplete)]


def make_report_completer(kind: CandidateKind) -> Complete:
    """Return a shell completion callback that takes its candidates from the router's report.

    `kind` names a function in `weave.api.text.completion`, such as `host_names`.
    """

    def complete(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:  # noqa: ARG001
        client = Client(cast("str | None", ctx.find_root().params.get("socket")))
        try:
            report = client.request_json("GET", "report", timeout_s=RESPONSE_TIMEOUT_S)
        except WeaveError:
            return []
        return [word for word in getattr(completion, kind)(report) if word.startswith(incomplete)]

    return complete
