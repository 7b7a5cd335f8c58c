"""The API operations on services."""

from functools import partial

from weave.api.address_request import parse_address_requests
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, Field, FieldShape, Operation
from weave.api.server.replies import DONE, ApiReply
from weave.api.services import (
    MAX_CHECK_INTERVAL_S,
    MAX_CHECK_TIMEOUT_S,
    ServiceSpec,
    parse_check,
    parse_external_ips,
    parse_port,
    render_services,
    with_options,
)
from weave.features.services.controller import Services
from weave.features.vip.routes import OWNER_FIELDS, owner_policy


async def _list(controller: Services, _call: ApiCall) -> ApiReply:
    services = controller.reports()
    return ApiReply(render_services(services), services)


async def _add(controller: Services, call: ApiCall) -> ApiReply:
    name = call.path["service"]
    ports = tuple(map(parse_port, call.texts("ports")))
    check = with_options(
        parse_check(call.text("check") or "", ports),
        call.text("check_host"),
        call.number("check_interval"),
        call.number("check_timeout"),
    )
    service = await controller.add(
        ServiceSpec(
            name,
            ports,
            call.text("of") or name,
            check,
            call.flag("sticky"),
            call.flag("near"),
            parse_external_ips([*call.texts("external_ips"), *call.texts("outside")]),
            owner_policy(call),
        ),
        parse_address_requests(call.texts("addresses")),
    )
    return ApiReply("\n".join(service["Addresses"]) + "\n", service)


async def _remove(controller: Services, call: ApiCall) -> ApiReply:
    await controller.remove(call.path["service"])
    return DONE


async def _drain(controller: Services, call: ApiCall) -> ApiReply:
    return ApiReply(
        value=await controller.drain(
            call.path["service"], call.text("container") or "", is_drained=not call.flag("undo")
        )
    )


def operations(controller: Services) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "GET",
            "/service",
            "List the services and their backends",
            partial(_list, controller),
            "the services, as text or as JSON",
            subject="services",
        ),
        Operation(
            "PUT",
            "/service/{service}",
            "Add or change a service",
            partial(_add, controller),
            "the service IPs, which a change keeps, or the service as JSON",
            subject="services",
            deadline_s=WAIT_DEADLINE_S,
            may_wait=True,
            fields=(
                Field(
                    "ports",
                    FieldShape.TEXTS,
                    "The ports, as PORT[:TARGET_PORT][/udp] or FIRST-LAST[/udp].",
                    ("80:8080",),
                    required=True,
                ),
                Field(
                    "of",
                    FieldShape.TEXT,
                    "The backends: a DNS name, or label:KEY=VALUE. The default is the name of the service.",
                    "web",
                ),
                Field(
                    "check", FieldShape.TEXT, "The health check: tcp, http:/PATH, https:/PATH or none.", "http:/health"
                ),
                Field(
                    "check_host",
                    FieldShape.TEXT,
                    "The Host header and TLS server name of the health check.",
                    "shop.example.com",
                ),
                Field(
                    "check_interval",
                    FieldShape.NUMBER,
                    "The seconds between two health checks.",
                    5,
                    minimum=1,
                    maximum=MAX_CHECK_INTERVAL_S,
                ),
                Field(
                    "check_timeout",
                    FieldShape.NUMBER,
                    "The timeout of a health check, in seconds.",
                    3,
                    minimum=1,
                    maximum=MAX_CHECK_TIMEOUT_S,
                ),
                Field("sticky", FieldShape.FLAG, "Keep each client on the same backend.", example=True),
                Field("near", FieldShape.FLAG, "Prefer backends on the client's host.", example=True),
                Field(
                    "addresses",
                    FieldShape.TEXTS,
                    "The service IPs, as in `weave attach`. The default is one from the default subnet.",
                    ("net:default",),
                ),
                Field(
                    "external_ips",
                    FieldShape.TEXTS,
                    "The external IPs, or `any` for one from --external-range.",
                    ("192.168.1.50",),
                ),
                *OWNER_FIELDS,
                Field("outside", FieldShape.TEXTS, "An older name of external_ips.", ("192.168.1.50",)),
            ),
        ),
        Operation(
            "POST",
            "/service/{service}/drain",
            "Drain a backend of a service",
            partial(_drain, controller),
            "the service as JSON",
            subject="services",
            deadline_s=WAIT_DEADLINE_S,
            may_wait=True,
            fields=(
                Field(
                    "container",
                    FieldShape.TEXT,
                    "The backend: a container ID, name or IP address.",
                    "web1",
                    required=True,
                ),
                Field("undo", FieldShape.FLAG, "Send new connections to the backend again.", example=True),
            ),
        ),
        Operation(
            "DELETE",
            "/service/{service}",
            "Remove a service",
            partial(_remove, controller),
            "nothing",
            subject="services",
        ),
    )
