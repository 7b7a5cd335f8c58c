"""Answer the requests of the web UI's details panel: check connectivity, and list a container's policies.

A check sends probes, so the token of `weave.page.access` is not the only restriction:

* A request needs a custom header. A cross-site request cannot set one, because the router grants no CORS preflight.
* The source must be a container, and the destination a container or a service.
* Requests are rate-limited. Unlike `weave check`, they do not reconcile the datapath.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from weave.api.monitoring.workloads import endpoint_ips
from weave.api.report import Report
from weave.api.server.replies import error_response, exception_to_response, json_response
from weave.api.text.hosts import EXPOSE
from weave.errors import LocalError, WeaveError
from weave.logs import RateLimit
from weave.page.source import PageSource

HEADER = "X-Weave-UI"
CHECKS_PER_MINUTE = 12
POLICY_QUERIES_PER_MINUTE = 120
"""The rate limits apply to all viewers of one listening socket together."""
DEADLINE_S = 30.0
MAX_ARGUMENT_CHARACTERS = 64
"""The longest valid argument is an IPv6 address."""


def details_panel_routes(router: PageSource) -> Sequence[Route]:
    """Return the HTTP routes of the details panel."""

    async def check(query: Mapping[str, str]) -> object:
        report = router.report()
        source = _require_container_ip(report, query.get("from", ""))
        destination = query.get("to", "")
        if not any(destination in service["Addresses"] for service in report["Services"]):
            _require_container_ip(report, destination)
        return await router.check_path(source, destination, query.get("port") or None)

    async def policies(query: Mapping[str, str]) -> object:
        address = _require_container_ip(router.report(), query.get("address", ""))
        return {"Policies": await router.policies_selecting_ip(address)}

    return [
        Route("/ui/check", _DetailsPanelRoute("check the path", check, CHECKS_PER_MINUTE).respond, methods=["POST"]),
        Route("/ui/policies", _DetailsPanelRoute("list the policies", policies, POLICY_QUERIES_PER_MINUTE).respond),
    ]


def _require_container_ip(report: Report, address: str) -> str:
    """Return the address if a container has it; otherwise raise `LocalError`."""
    if not any(row["ContainerID"] != EXPOSE and address in endpoint_ips(row) for row in report["Endpoints"]):
        raise LocalError(
            f"no container has the IP {address!r}; to check a host or an external address, run "
            "`weave check FROM TO` in a terminal"
        )
    return address


@dataclass(slots=True)
class _DetailsPanelRoute:
    """One HTTP route of the web UI's details panel, with its rate limit and deadline."""

    action_description: str
    handler: Callable[[Mapping[str, str]], Awaitable[object]]
    max_requests_per_minute: int
    rate_limit: RateLimit = field(init=False)
    request_lock: trio.Lock = field(default_factory=trio.Lock)
    """Requests run one at a time. The rate limit and the deadline bound the queue."""

    def __post_init__(self) -> None:
        self.rate_limit = RateLimit(burst=self.max_requests_per_minute, interval_s=60.0)

    async def respond(self, request: Request) -> Response:
        """Handle one request of the web UI's details panel, or reject it."""
        response = self._check_request(request) or await self._run_query(request.query_params)
        response.headers["Cache-Control"] = "no-store"
        return response

    def _check_request(self, request: Request) -> Response | None:
        if HEADER not in request.headers or request.headers.get("sec-fetch-site", "same-origin") != "same-origin":
            return error_response(
                403,
                "refused",
                f"cannot {self.action_description}: this route accepts only same-origin requests with the "
                f"header {HEADER}",
            )
        if any(len(value) > MAX_ARGUMENT_CHARACTERS for value in request.query_params.values()):
            return error_response(
                400,
                "refused",
                f"cannot {self.action_description}: an argument is longer than {MAX_ARGUMENT_CHARACTERS} characters",
            )
        if self.rate_limit.admit_log_event(self.action_description, trio.current_time()) is None:
            return error_response(
                429,
                "busy",
                f"cannot {self.action_description}: the web UI allows {self.max_requests_per_minute} such requests per "
                "minute; try again in a minute",
            )
        return None

    async def _run_query(self, query: Mapping[str, str]) -> Response:
        try:
            with trio.fail_after(DEADLINE_S):
                async with self.request_lock:
                    return json_response(await self.handler(query))
        except (WeaveError, trio.TooSlowError, ExceptionGroup) as exc:
            return exception_to_response(exc, DEADLINE_S, self.action_description)
