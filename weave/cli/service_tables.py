"""Render services, their backends and their VIPs for a terminal. No I/O.

Scripts get the stable format of `weave.api.traffic.services.render_services`.
"""

from collections.abc import Iterator, Sequence

from weave.api.text.formatting import put_protocol_first
from weave.api.text.ids import short_id
from weave.api.traffic.services import (
    ServiceReport,
    count_backends,
    describe_backends,
    duplicate_service_warnings,
    non_default_service_options,
    publish_warnings,
)
from weave.api.traffic.vip import VipReport
from weave.cli.tables import Cell, Terminal

_BACKEND_COLOURS = {"up": "ok", "starting": "warning", "draining": "warning"}
_VIP_STATES = {
    "holds": Cell("owner", "ok"),
    "takes it": Cell("taking over", "warning"),
    "next": Cell("standby", ""),
    "ready": Cell("eligible", ""),
    "cannot": Cell("ineligible", "warning"),
    "unreachable": Cell("unreachable", "bad"),
    "by BGP": Cell("routed by BGP", "ok"),
}
"""The term and the colour for each state in a VIP's report."""


def render_service_tables(
    services: Sequence[ServiceReport], vips: Sequence[VipReport], screen: Terminal
) -> Iterator[str]:
    """Yield the lines of three tables: the services, their backends, and the state of each host for each VIP."""
    if services:
        yield from _render_services(services, screen)
        yield ""
        yield from _render_backends(services, screen)
    else:
        yield "no services; `weave service add --help` shows how to add one"
    if vips:
        yield ""
        yield from _render_vips(vips, screen)
    for text in (*duplicate_service_warnings(services), *publish_warnings(services)):
        yield from screen.wrap_paragraph(put_protocol_first(text))


def _render_services(services: Sequence[ServiceReport], screen: Terminal) -> Iterator[str]:
    yield from screen.render_table(
        ("SERVICE", "SERVICE IP", "PORTS", "SELECTOR", "HEALTH CHECK", "UP"),
        [
            (
                row["Name"],
                ",".join(row["Addresses"]),
                put_protocol_first(",".join(row["Ports"])),
                describe_backends(row),
                row["Check"],
                " of ".join(map(str, count_backends(row))),
            )
            for row in services
        ],
    )
    for row in services:
        if options := non_default_service_options(row):
            yield from screen.wrap_paragraph(f"options of {row['Name']}: {' '.join(options)}", "  ")


def _render_backends(services: Sequence[ServiceReport], screen: Terminal) -> list[str]:
    rows = [
        (
            row["Name"],
            short_id(backend["ContainerID"]) or "-",
            backend["Address"],
            backend["NickName"],
            Cell(backend["State"], _BACKEND_COLOURS.get(backend["State"], "bad")),
            backend["Reason"]
            or ("external clients are SNATed" if row["Outside"] and not backend["SeesClients"] else ""),
        )
        for row in services
        for backend in row["Backends"]
    ]
    return (
        screen.render_table(("SERVICE", "BACKEND", "ADDRESS", "HOST", "STATE", "NOTE"), rows)
        if rows
        else ["no backends"]
    )


def _render_vips(vips: Sequence[VipReport], screen: Terminal) -> Iterator[str]:
    rows = [
        (vip, host)
        for vip in vips
        for host in sorted(vip["Hosts"], key=lambda candidate: candidate["State"] != "holds")
    ]
    yield from screen.render_table(
        ("EXTERNAL IP", "USED BY", "HOST", "STATE"),
        [
            (vip["Address"], ", ".join(vip["For"]), host["NickName"], _VIP_STATES.get(host["State"], host["State"]))
            for vip, host in rows
        ],
    )
    for vip, host in rows:
        if host["Reason"]:  # a reason includes its fix, so it must not be cut to the width of a column
            yield from screen.wrap_paragraph(f"{vip['Address']} on {host['NickName']}: {host['Reason']}", "  ")
