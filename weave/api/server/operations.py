"""The description of one API operation: path, handler, arguments and documentation.

A module declares each operation at its handler, with `OperationTable.route`. `weave.api.server.app` makes the routes
from these descriptions, `weave.api.server.arguments` checks requests against their fields, and
`weave.api.server.openapi` writes the OpenAPI document. So the routes, the validation and the documentation agree.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import partial

from weave.api.monitoring.samples import Metric
from weave.api.server.replies import ApiReply
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, parse_address, parse_ip_interface, parse_network

DEFAULT_DEADLINE_S = 10.0
"""The default deadline of an operation. Local operations normally take milliseconds."""
WAIT_DEADLINE_S = 30.0
"""The deadline of operations that may wait for other peers: enough for several requests over a slow link."""
MAX_WAIT_S = 600


class ArgumentType(Enum):
    """The type of a field."""

    TEXT = "text"
    FLAG = "flag"
    NUMBER = "number"
    DURATION = "duration"
    """A number of seconds, or a text with a unit. The limits and the parsed value are in seconds."""
    TEXTS = "texts"


@dataclass(frozen=True, slots=True)
class ArgumentSpec:
    """One argument of an operation, given in the query, in a form or in a JSON object."""

    name: str
    type: ArgumentType
    description: str
    example: str | int | bool | tuple[str, ...]
    required: bool = False
    minimum: int = 0
    maximum: int = 65535


Value = str | int | bool | tuple[str, ...]
Handler = Callable[["ApiCall"], Awaitable["ApiReply"]]
type UnboundHandler[*Dependencies] = Callable[[*Dependencies, ApiCall], Awaitable[ApiReply]]


@dataclass(frozen=True, slots=True)
class Operation:
    """One API operation: an HTTP method and a path."""

    method: str
    path: str
    summary: str
    """The summary, as an imperative phrase. Error messages reuse it: "cannot attach a container"."""
    handler: Handler
    response_description: str
    """A description of the successful response."""
    argument_specs: tuple[ArgumentSpec, ...] = ()
    openapi_tag: str = ""
    timeout_s: float = DEFAULT_DEADLINE_S
    may_wait_for_peers: bool = False
    """The operation may wait for other peers. It takes a `timeout`, and is cancelled when the client disconnects."""
    takes_raw_body: bool = False
    """The request body has no fields and is passed to the handler unchanged."""
    is_on_metrics_port: bool = False
    """The operation is read-only, and is also served on the metrics port."""

    @property
    def all_argument_specs(self) -> tuple[ArgumentSpec, ...]:
        """Return the arguments of this operation, plus `timeout` if the operation may block."""
        return (*self.argument_specs, TIMEOUT) if self.may_wait_for_peers else self.argument_specs

    @property
    def lowercase_summary(self) -> str:
        """Return the operation's summary with a lowercase first letter, for error messages."""
        return self.summary[0].lower() + self.summary[1:]

    @property
    def has_body(self) -> bool:
        """Return whether this operation takes its arguments in the request body, as POST and PUT do."""
        return self.method in ("POST", "PUT")


@dataclass(frozen=True, slots=True)
class ApiCall:
    """A validated request, in the form that is passed to its handler."""

    get_api_metrics: Callable[[], Sequence[Metric]]
    """Returns the metrics of the API itself."""
    operation: Operation
    path_parameters: Mapping[str, str]
    arguments: Mapping[str, Value]
    body: bytes = b""
    """The unchanged body, for operations with `takes_raw_body`."""

    def text_argument(self, name: str) -> str | None:
        """Return a text argument of the request; None if it was not given."""
        value = self.arguments.get(name)
        assert value is None or isinstance(value, str)
        return value

    def list_argument(self, name: str) -> tuple[str, ...]:
        """Return a list argument of the request; empty if it was not given."""
        value = self.arguments.get(name, ())
        assert isinstance(value, tuple)
        return value

    def bool_argument(self, name: str, *, default: bool = False) -> bool:
        """Return a boolean argument of the request; `default` if it was not given."""
        value = self.arguments.get(name, default)
        assert isinstance(value, bool)
        return value

    def int_argument(self, name: str) -> int | None:
        """Return an integer argument of the request; None if it was not given."""
        value = self.arguments.get(name)
        assert value is None or isinstance(value, int)
        return value

    def address_from_url_path(self) -> IPAddress:
        """Parse the IP address in the request's URL path."""
        return parse_address(self.path_parameters["address"])

    def cidr_from_url_path(self) -> IPInterface:
        """Parse the IP address and prefix length in the request's URL path."""
        return parse_ip_interface(f"{self.path_parameters['address']}/{self.path_parameters['length']}")

    def subnet_from_url_path(self) -> IPNetwork:
        """Parse the subnet in the request's URL path."""
        return parse_network(f"{self.path_parameters['address']}/{self.path_parameters['length']}")


class OperationTable[*Dependencies]:
    """The operations whose handlers take the same dependencies, followed by the `ApiCall`."""

    def __init__(self, openapi_tag: str, *, timeout_s: float = DEFAULT_DEADLINE_S) -> None:
        self._openapi_tag = openapi_tag
        self._timeout_s = timeout_s
        self._declarations: list[tuple[partial[Operation], UnboundHandler[*Dependencies]]] = []

    def route(
        self,
        method: str,
        path: str,
        summary: str,
        response_description: str,
        *argument_specs: ArgumentSpec,
        timeout_s: float | None = None,
        may_wait_for_peers: bool = False,
        takes_raw_body: bool = False,
        is_on_metrics_port: bool = False,
    ) -> Callable[[UnboundHandler[*Dependencies]], UnboundHandler[*Dependencies]]:
        """Return a decorator that declares an `Operation` at its handler. A handler may have several.

        The default deadline is `WAIT_DEADLINE_S` if the operation may wait for peers, and otherwise that of the table.
        """
        default_timeout_s = WAIT_DEADLINE_S if may_wait_for_peers else self._timeout_s
        build_operation = partial(
            Operation,
            method=method,
            path=path,
            summary=summary,
            response_description=response_description,
            argument_specs=argument_specs,
            openapi_tag=self._openapi_tag,
            timeout_s=timeout_s or default_timeout_s,
            may_wait_for_peers=may_wait_for_peers,
            takes_raw_body=takes_raw_body,
            is_on_metrics_port=is_on_metrics_port,
        )
        # Python applies stacked decorators from the bottom up, but the OpenAPI document lists them in source order.
        index = len(self._declarations)

        def declare(handler: UnboundHandler[*Dependencies]) -> UnboundHandler[*Dependencies]:
            self._declarations.insert(index, (build_operation, handler))
            return handler

        return declare

    def bind(self, *dependencies: *Dependencies) -> tuple[Operation, ...]:
        """Return the declared operations, with the dependencies bound to their handlers."""

        def bind_handler(handler: UnboundHandler[*Dependencies]) -> Handler:
            return lambda call: handler(*dependencies, call)

        return tuple(build(handler=bind_handler(handler)) for build, handler in self._declarations)


TIMEOUT = ArgumentSpec(
    "timeout", ArgumentType.DURATION, "Longest time to wait; then 504.", 30, minimum=1, maximum=MAX_WAIT_S
)

PATH_PARAMETERS = {
    "host": ("The nickname of a host.", "vps"),
    "plugin": ("weave-net or weave-ipam.", "weave-net"),
    "container": ("Id of a container, or a reserved id such as weave:expose.", "c0ffee0c0ffe"),
    "ident": ("Id of the container that owns the address, or a reserved id such as weave:expose.", "c0ffee0c0ffe"),
    "address": ("An IPv4 or IPv6 address.", "10.32.0.5"),
    "length": ("Length of the subnet's prefix.", "12"),
    "peer": ("Name or nickname of a peer.", "7a:9f:eb:b6:0c:6e"),
    "invitation": ("ID of an open invitation, as `GET /invite` lists it.", "5f2c9a01"),
    "change": ("Name of a policy change, as `PUT /policy/change` answered it.", "5f2c9a01d4e7b386"),
    "part": ("targets, connections, peers, dns, ipam, endpoints, links, routes or services.", "connections"),
    "receiver": ("Name of a receiver of notifications.", "phone"),
    "service": ("Name of a service.", "shop"),
    "project": ("The name of a Compose project.", "shop"),
    "name": ("A DNS name; the domain is optional.", "c1.weave.local."),
}
"""The description and an example of each parameter that paths contain in braces."""
