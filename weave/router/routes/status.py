"""Operations that read a router's state: report, status pages, traces, checks and metrics."""

from weave.api.diagnosis.trace import render_trace
from weave.api.errors import FeatureDisabled, NotFound
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.api.text.check import render_check
from weave.api.text.status import PARTS, render_overview, render_status_page, status_page_to_json
from weave.router.control import RouterControl

_ENDPOINT = "An address, a name, a container id or its prefix, NAMESPACE/POD, a peer, or `host` for this host."
_PORT = ArgumentSpec(
    "port",
    ArgumentType.TEXT,
    "Protocol and port, or `icmp`; tcp/80 by default. The port does not have to be open.",
    "tcp/80",
)
_api = OperationTable[RouterControl]("status")


@_api.route("GET", "/report", "Get the report of this router", "the report", is_on_metrics_port=True)
async def _get_report(control: RouterControl, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=control.report())


@_api.route(
    "GET",
    "/status",
    "Get the status overview",
    "the overview as text, or the report as JSON; 503 with the same body until the router is ready",
    is_on_metrics_port=True,
)
async def _get_status_overview(control: RouterControl, _call: ApiCall) -> ApiReply:
    report = control.report()
    return ApiReply(render_overview(report), report, status=200 if control.is_ready else 503)


@_api.route(
    "GET",
    "/status/{part}",
    "Get one status page",
    "the part as text, or as JSON; 503 with the same body until the router is ready",
    is_on_metrics_port=True,
)
async def _get_status_page(control: RouterControl, call: ApiCall) -> ApiReply:
    name = call.path_parameters["part"]
    if name not in PARTS:
        raise NotFound(f"there is no status page {name!r}; choose one of {', '.join(PARTS)}")
    report = control.report()
    value = status_page_to_json(report, name)
    if value is None:
        raise FeatureDisabled(f"no status available: this router runs without {PARTS[name].required_feature_name}")
    return ApiReply(render_status_page(report, name), value, status=200 if control.is_ready else 503)


@_api.route(
    "GET",
    "/trace",
    "Trace the path between two endpoints",
    "the path in both directions, as text or as JSON",
    ArgumentSpec("from", ArgumentType.TEXT, f"{_ENDPOINT} It must be on the network.", "10.32.0.1", required=True),
    ArgumentSpec("to", ArgumentType.TEXT, _ENDPOINT, "web.weave.local", required=True),
    _PORT,
    may_wait_for_peers=True,
)
async def _run_trace(control: RouterControl, call: ApiCall) -> ApiReply:
    source = call.text_argument("from")
    destination = call.text_argument("to")
    assert source is not None
    assert destination is not None
    trace = await control.components.diagnosis.trace(source, destination, call.text_argument("port"))
    return ApiReply(render_trace(trace), trace)


@_api.route(
    "GET",
    "/check",
    "Check all hosts or the path between two endpoints",
    "findings, the most serious first, as text or as JSON",
    ArgumentSpec(
        "from", ArgumentType.TEXT, f"{_ENDPOINT} If set, probes are sent; otherwise all hosts are checked.", "10.32.0.1"
    ),
    ArgumentSpec("to", ArgumentType.TEXT, _ENDPOINT, "web.weave.local"),
    _PORT,
    ArgumentSpec("site", ArgumentType.TEXT, "Only request this site through its proxies.", "a.example.com"),
    ArgumentSpec("record", ArgumentType.FLAG, "Include the observations, for a support bundle.", "true"),
    may_wait_for_peers=True,
)
async def _run_check(control: RouterControl, call: ApiCall) -> ApiReply:
    diagnosis = control.components.diagnosis
    record = call.bool_argument("record")
    if site := call.text_argument("site"):
        check_report = await diagnosis.check_site(site, record=record)
    else:
        check_report = await diagnosis.check(
            call.text_argument("from"), call.text_argument("to"), call.text_argument("port"), record=record
        )
    return ApiReply(render_check(check_report), check_report)


@_api.route(
    "GET",
    "/check/quotes",
    "Quote the state and the log of failing containers",
    "lines as [source, text], by container ID; they may have secrets",
    ArgumentSpec("container", ArgumentType.TEXTS, "The full ID of a container on any host.", "4f1c", required=True),
    ArgumentSpec("age", ArgumentType.DURATION, "The time since the start of the check.", "2s"),
    may_wait_for_peers=True,
)
async def _quote_containers(control: RouterControl, call: ApiCall) -> ApiReply:
    containers, age_s = call.list_argument("container"), call.int_argument("age") or 0
    return ApiReply(json_value=await control.components.diagnosis.quote_containers(containers, age_s))


@_api.route(
    "POST",
    "/check/accept",
    "Accept that clients no longer reach a proxy",
    "nothing",
    ArgumentSpec("port", ArgumentType.TEXT, "The proxy's host and its published TCP port.", "vps:443", required=True),
    may_wait_for_peers=True,
)
async def _accept_closed_port(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.components.diagnosis.accept_closed_port(call.text_argument("port") or "")
    return DONE


@_api.route(
    "GET",
    "/bundle",
    "Collect a support bundle without secrets",
    "reports, logs, kernel state and versions, by host and name of the file",
    may_wait_for_peers=True,
)
async def _get_support_bundle(control: RouterControl, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await control.components.diagnosis.support_bundles.collect_from_all_hosts())


@_api.route(
    "GET", "/metrics", "Get the Prometheus metrics", "metrics in Prometheus' text format", is_on_metrics_port=True
)
async def _get_metrics(control: RouterControl, call: ApiCall) -> ApiReply:
    # Imported at the first request: the Prometheus library is large, and many routers never need it.
    from weave.api.monitoring.metrics import CONTENT_TYPE, render_metrics

    text = render_metrics(control.report(), [*control.metrics(), *call.get_api_metrics()])
    return ApiReply(text, content_type=CONTENT_TYPE)


@_api.route("GET", "/ui/token", "Read the token of the web UI", "the token, which is a secret")
async def _read_ui_token(control: RouterControl, _call: ApiCall) -> ApiReply:
    return ApiReply(control.ui_token, {"token": control.ui_token})


api_operations = _api.bind
