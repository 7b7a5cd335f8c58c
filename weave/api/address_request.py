"""Parse requests for addresses, in the notation of Weave Net.

`10.32.0.5/12` and `ip:10.32.0.5/12` name one address; `net:10.2.0.0/16` means any free address of that subnet, and
`net:default` any free address of the router's default subnet. The default request is `net:default`.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from weave.errors import LocalError
from weave.model.addresses import IPInterface, IPNetwork, parse_ip_interface, parse_network


@dataclass(frozen=True, slots=True)
class StaticIpRequest:
    """A request for a static IP. The prefix length defines the subnet."""

    cidr: IPInterface


@dataclass(frozen=True, slots=True)
class DynamicIpRequest:
    """A request for any free address in a subnet; None selects the router's default subnet."""

    subnet: IPNetwork | None = None


AddressRequest = StaticIpRequest | DynamicIpRequest
DEFAULT_REQUEST = DynamicIpRequest()


def parse_address_request(text: str) -> AddressRequest:
    """Parse an address request, such as `net:default`; raise `LocalError` with an example if it is invalid."""
    kind, colon, rest = text.strip().partition(":")
    if colon and kind == "net":
        return DEFAULT_REQUEST if rest == "default" else DynamicIpRequest(parse_network(rest))
    if colon and kind == "ip":
        return StaticIpRequest(parse_ip_interface(rest))
    if "/" not in text:
        raise LocalError(f"{text!r} is not an address argument: write 10.32.0.5/12, net:10.32.2.0/24 or net:default")
    return StaticIpRequest(parse_ip_interface(text))


def parse_address_requests(texts: Iterable[str]) -> tuple[AddressRequest, ...]:
    """Parse address requests; keep their order and remove duplicates."""
    return tuple(dict.fromkeys(parse_address_request(text) for text in texts))


def format_address_request(request: AddressRequest) -> str:
    """Format an address request in the syntax of `parse_address_request`."""
    match request:
        case StaticIpRequest(interface):
            return str(interface)
        case DynamicIpRequest(None):
            return "net:default"
        case DynamicIpRequest(subnet):
            return f"net:{subnet}"
