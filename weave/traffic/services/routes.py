"""The API operations on services."""

from weave.api.address_request import parse_address_requests
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, Operation, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.api.traffic.services import (
    MAX_CHECK_INTERVAL_S,
    MAX_CHECK_TIMEOUT_S,
    ServiceSpec,
    apply_health_check_options,
    parse_external_ips,
    parse_health_check,
    parse_port,
    render_services,
)
from weave.api.traffic.via import forwarder_selector, parse_targets
from weave.api.traffic.vip import parse_nicknames
from weave.traffic.services.definitions.commands import ServiceCommands
from weave.traffic.services.definitions.labels import ServiceLabelController
from weave.traffic.services.status import ServiceStatusReader
from weave.traffic.vip.routes import OWNER_FIELDS, read_owner_policy

_SERVICE_FIELDS = (
    ArgumentSpec(
        "ports",
        ArgumentType.TEXTS,
        "The ports, as PORT[:TARGET_PORT][/udp] or FIRST-LAST[/udp].",
        ("80:8080",),
        required=True,
    ),
    ArgumentSpec(
        "of",
        ArgumentType.TEXT,
        "The backends: a DNS name, or label:KEY=VALUE. The default is the name of the service.",
        "web",
    ),
    ArgumentSpec(
        "check", ArgumentType.TEXT, "The health check: tcp, http:/PATH, https:/PATH, dns or none.", "http:/health"
    ),
    ArgumentSpec(
        "check_host", ArgumentType.TEXT, "The Host header and TLS server name of the health check.", "shop.example.com"
    ),
    ArgumentSpec(
        "check_interval",
        ArgumentType.DURATION,
        "The time between two health checks.",
        5,
        minimum=1,
        maximum=MAX_CHECK_INTERVAL_S,
    ),
    ArgumentSpec(
        "check_timeout",
        ArgumentType.DURATION,
        "The timeout of a health check.",
        3,
        minimum=1,
        maximum=MAX_CHECK_TIMEOUT_S,
    ),
    ArgumentSpec("sticky", ArgumentType.FLAG, "Keep each client on the same backend.", example=True),
    ArgumentSpec("near", ArgumentType.FLAG, "Prefer backends on the client's host.", example=True),
    ArgumentSpec(
        "addresses",
        ArgumentType.TEXTS,
        "The service IPs, as in `weave attach`. The default is one from the default subnet.",
        ("net:default",),
    ),
    ArgumentSpec(
        "external_ips",
        ArgumentType.TEXTS,
        "The external IPs, or `any` for one from --external-range.",
        ("192.168.1.50",),
    ),
    *OWNER_FIELDS,
    ArgumentSpec("to", ArgumentType.TEXTS, "The addresses or DNS names of external backends.", ("192.168.1.20",)),
    ArgumentSpec("via", ArgumentType.TEXTS, "The hosts that forward to the external backends.", ("home1",)),
    ArgumentSpec("site", ArgumentType.TEXT, "The site that proxies serve from the external backends.", "nas.example"),
    ArgumentSpec("site_network", ArgumentType.TEXT, "The network whose proxies serve the site.", "proxy"),
    ArgumentSpec("publish", ArgumentType.TEXTS, "The hosts that publish the ports on their own addresses.", ("vps",)),
    ArgumentSpec("outside", ArgumentType.TEXTS, "An older name of external_ips.", ("192.168.1.50",)),
)
_status_api = OperationTable[ServiceStatusReader]("services")
_api = OperationTable[ServiceCommands]("services")
_label_api = OperationTable[ServiceLabelController]("services")


@_status_api.route("GET", "/service", "List the services and their backends", "the services, as text or as JSON")
async def _list_services(status: ServiceStatusReader, _call: ApiCall) -> ApiReply:
    services = status.reports()
    return ApiReply(render_services(services), services)


@_api.route(
    "PUT",
    "/service/{service}",
    "Add or change a service",
    "the service IPs, which a change keeps, or the service as JSON",
    *_SERVICE_FIELDS,
    may_wait_for_peers=True,
)
async def _add_service(commands: ServiceCommands, call: ApiCall) -> ApiReply:
    name = call.path_parameters["service"]
    ports = tuple(map(parse_port, call.list_argument("ports")))
    health_check = apply_health_check_options(
        parse_health_check(call.text_argument("check") or "", ports),
        call.text_argument("check_host"),
        call.int_argument("check_interval"),
        call.int_argument("check_timeout"),
    )
    targets = parse_targets(call.list_argument("to"))
    spec = ServiceSpec(
        name=name,
        ports=ports,
        selector=call.text_argument("of") or (forwarder_selector(name) if targets else name),
        health_check=health_check,
        is_sticky=call.bool_argument("sticky"),
        prefers_local_backends=call.bool_argument("near"),
        external_ips=parse_external_ips([*call.list_argument("external_ips"), *call.list_argument("outside")]),
        owner_policy=read_owner_policy(call),
        targets=targets,
        via_hosts=parse_nicknames(call.list_argument("via"), "--via"),
        site=(call.text_argument("site") or "").lower().removesuffix("."),
        site_network=call.text_argument("site_network") or "",
        publish_hosts=parse_nicknames(call.list_argument("publish"), "--publish"),
    )
    service = await commands.add(spec, parse_address_requests(call.list_argument("addresses")))
    return ApiReply("\n".join(service["Addresses"]) + "\n", service)


@_api.route(
    "POST",
    "/service/{service}/drain",
    "Drain a backend of a service",
    "the service as JSON",
    ArgumentSpec(
        "container", ArgumentType.TEXT, "The backend: a container ID, name or IP address.", "web1", required=True
    ),
    ArgumentSpec("undo", ArgumentType.FLAG, "Send new connections to the backend again.", example=True),
    may_wait_for_peers=True,
)
async def _drain_backend(commands: ServiceCommands, call: ApiCall) -> ApiReply:
    container = call.text_argument("container") or ""
    is_drained = not call.bool_argument("undo")
    service = await commands.set_backend_drained(call.path_parameters["service"], container, is_drained=is_drained)
    return ApiReply(json_value=service)


@_api.route("DELETE", "/service/{service}", "Remove a service", "nothing")
async def _remove_service(commands: ServiceCommands, call: ApiCall) -> ApiReply:
    await commands.remove(call.path_parameters["service"])
    return DONE


@_label_api.route("DELETE", "/project/{project}/services", "Remove the services of a Compose project", "nothing")
async def _release_project(labels: ServiceLabelController, call: ApiCall) -> ApiReply:
    await labels.release_project(call.path_parameters["project"])
    return DONE


def api_operations(
    commands: ServiceCommands, status: ServiceStatusReader, labels: ServiceLabelController
) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (*_status_api.bind(status), *_api.bind(commands), *_label_api.bind(labels))
