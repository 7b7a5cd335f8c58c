"""A container's secondary interface, which other CNI plugins create in addition to the weave interface. No I/O.

`weave attach --plugin` and `weave-kube agent` send the router a JSON description of the interface. The router stores
that description, so that it can remove the interface even after the network's configuration has been deleted.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.addresses import IPAddress, parse_address
from weave.cni.chain import Chain, Values, read_chain
from weave.cni.reading import Fields, invalid
from weave.cni.request import is_interface_name
from weave.cni.result import read_result
from weave.errors import LocalError

_MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")


@dataclass(frozen=True, slots=True)
class ExtraInterface:
    """A request for a secondary interface in a container, with the CNI plugin chain that creates it."""

    interface: str
    """The interface name inside the container."""
    network: str
    """The network name: a NetworkAttachmentDefinition such as `shop/cameras`, or the name in the CNI config."""
    chain: Chain
    capabilities: Values = field(default_factory=dict, hash=False)
    """The requested capabilities: `ips`, `mac`, `portMappings`, `bandwidth` and others."""
    args: Values = field(default_factory=dict, hash=False)
    """Further arguments for the plugins (`args.cni`)."""
    gateways: tuple[IPAddress, ...] = ()
    """The gateways for the container's default routes through this interface."""

    @property
    def mac(self) -> str:
        """Return the requested Ethernet MAC in lower case; empty if there is none."""
        written = str(self.capabilities.get("mac", "")).lower().replace("-", ":")
        return written if _MAC.fullmatch(written) else ""

    def cni_args(self, of_runtime: str) -> str:
        """Return the container runtime's `CNI_ARGS`, with the MAC requested for this interface added.

        The macvlan plugin reads the MAC only from `CNI_ARGS` or `runtimeConfig`.
        """
        if not self.mac:
            return of_runtime
        kept = [pair for pair in of_runtime.split(";") if pair.partition("=")[0] not in ("", "IgnoreUnknown", "MAC")]
        return ";".join(["IgnoreUnknown=1", *kept, f"MAC={self.mac}"])

    @property
    def value(self) -> dict[str, object]:
        """Serialise this request for a secondary interface as a JSON object; the inverse of `read_extra`."""
        return {
            "interface": self.interface,
            "network": self.network,
            "configuration": self.chain.value,
            "capabilities": dict(self.capabilities),
            "args": dict(self.args),
            "gateways": [str(gateway) for gateway in self.gateways],
        }


def read_extra(top: Fields) -> ExtraInterface:
    """Parse the JSON request for a container's secondary interface; raise `CniError` if it is invalid."""
    interface = top.text("interface")
    check_interface_name(interface)
    chain = read_chain(Fields(top.fields("configuration").values), top.text("network"))
    return ExtraInterface(
        interface,
        top.text("network") or chain.name,
        chain,
        top.fields("capabilities").values,
        top.fields("args").values,
        read_gateways(top.texts("gateways")),
    )


def read_gateways(texts: tuple[str, ...]) -> tuple[IPAddress, ...]:
    """Parse default gateway IPs; raise `CniError` if an IP is invalid, or if two are of the same address family."""
    try:
        found = tuple(map(parse_address, texts))
    except LocalError as exc:
        raise invalid(f"invalid gateway address: {exc}") from exc
    if len({gateway.version for gateway in found}) < len(found):
        raise invalid(f"{', '.join(texts)}: only one default gateway per address family is allowed")
    return found


def check_interface_name(name: str) -> None:
    """Raise `CniError` if an interface cannot have this name."""
    if not is_interface_name(name):
        raise invalid(f"the interface name {name[:80]!r} is invalid; use 1 to 15 characters, no whitespace, '/' or ':'")
    if name == "lo":
        raise invalid("the interface name lo is reserved for the loopback interface; use another name")


def addresses_in(result: Mapping[str, object], interface: str) -> tuple[tuple[str, ...], str]:
    """Extract an interface's CIDR addresses and MAC from a CNI result."""
    found = read_result(Fields(result))
    indexes = {index for index, item in enumerate(found.interfaces) if item.name == interface and item.sandbox}
    mac = next((found.interfaces[index].mac for index in sorted(indexes)), "")
    return tuple(str(item.interface) for item in found.addresses if item.index is None or item.index in indexes), mac
