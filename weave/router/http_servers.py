"""Serve the router's API operations and web UI on the control socket and on the metrics ports."""

import logging
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import trio
from starlette.routing import Route

from weave.api.server.app import ApiStatistics, build_app
from weave.api.server.operations import Operation
from weave.api.server.serve import serve_app, serve_app_on_tcp
from weave.config.settings import Settings
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import ip_address
from weave.page import PageSource, TokenGuard, page_routes
from weave.router.control import RouterControl
from weave.router.routes import all_operations

log = logging.getLogger("weave.router")


async def start_http_servers(
    nursery: trio.Nursery, control: RouterControl, features: Sequence[Operation], settings: Settings
) -> None:
    """Start the control API, web UI and metrics servers; return once they are listening."""
    statistics = ApiStatistics()
    pages = page_routes(page_source(control))
    await nursery.start(partial(serve, control, settings.socket, pages, features=features, statistics=statistics))
    if settings.metrics_addr is not None:
        port_pages = page_routes(page_source(control))  # each socket has its own limits
        await nursery.start(
            partial(serve_metrics_port, control, *settings.metrics_addr, port_pages, statistics=statistics)
        )
    if settings.prometheus_addr is not None:
        await nursery.start(_serve_metrics, control, *settings.prometheus_addr, statistics)


async def _serve_metrics(
    control: RouterControl,
    host: str,
    port: int,
    statistics: ApiStatistics,
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve `/metrics` on its own port. If that port cannot be opened, log an error and run without the listener."""
    try:
        await serve_metrics_port(
            control, host, port, only_path="/metrics", statistics=statistics, task_status=task_status
        )
    except EnvironmentFailure as exc:
        log.error("cannot start the metrics listener", extra=fields(reason=exc))  # noqa: TRY400 - not a bug
        task_status.started(0)


async def serve(
    control: RouterControl,
    socket_path: Path,
    pages: Sequence[Route] = (),
    *,
    features: Sequence[Operation] = (),
    statistics: ApiStatistics | None = None,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve the whole API on a unix socket until cancelled; signal readiness once clients can connect."""
    statistics = statistics or ApiStatistics()
    app = build_app(all_operations(control, features), statistics, pages)
    await serve_app(app, socket_path, statistics, control.components.cni.handle_request, task_status=task_status)


async def serve_metrics_port(
    control: RouterControl,
    host: str,
    port: int,
    pages: Sequence[Route] = (),
    *,
    statistics: ApiStatistics | None = None,
    only_path: str = "",
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve the read-only status and metrics routes on TCP until cancelled. Port 0 selects a free port.

    If `only_path` is set, serve only that URL path. Otherwise, most paths need the web UI's token.
    """
    statistics = statistics or ApiStatistics()
    operations, is_loopback = all_operations(control, ()), ip_address(host).is_loopback
    app = build_app(operations, statistics, pages, only_public=True, only_path=only_path, is_loopback=is_loopback)
    if not only_path:
        app = TokenGuard(app, control.ui_token, lambda: control.is_ready)
    await serve_app_on_tcp(app, host, port, statistics, task_status=task_status)


def page_source(control: RouterControl) -> PageSource:
    """Return the queries of the web UI. Only a query that needs the diagnosis loads it."""
    components = control.components
    return PageSource(
        report=control.report,
        network_reports=components.core.networks.network_reports,
        flows_report=components.flows.report,
        check_network=lambda: components.diagnosis.check(None, None, None),
        check_path=lambda source, destination, port: components.diagnosis.check(
            source, destination, port, repair=False
        ),
        policies_selecting_ip=lambda address: components.diagnosis.policies_selecting_ip(address),  # noqa: PLW0108
    )
