"""A container's secondary interface, which other CNI plugins create in addition to the weave interface. No I/O.

`weave attach --plugin` and `weave-kube agent` send the router a JSON description of the interface. The router stores
that description, so that it can remove the interface even after the network's configuration has been deleted.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.cni.chain import PluginChain, Values, read_plugin_chain
from weave.cni.reading import JsonFields, invalid_config_error
from weave.cni.request import is_interface_name
from weave.cni.result import read_result
from weave.errors import LocalError
from weave.model.addresses import IPAddress, parse_address

_MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")


@dataclass(frozen=True, slots=True)
class SecondaryInterfaceSpec:
    """A request for a secondary interface in a container, with the CNI plugin chain that creates it."""

    interface: str
    """The interface name inside the container."""
    network: str
    """The network name: a NetworkAttachmentDefinition such as `shop/cameras`, or the name in the CNI config."""
    plugin_chain: PluginChain
    capability_args: Values = field(default_factory=dict, hash=False)
    """The requested capabilities: `ips`, `mac`, `portMappings`, `bandwidth` and others."""
    args: Values = field(default_factory=dict, hash=False)
    """Further arguments for the plugins (`args.cni`)."""
    gateways: tuple[IPAddress, ...] = ()
    """The gateways for the container's default routes through this interface."""

    @property
    def mac(self) -> str:
        """Return the requested Ethernet MAC in lower case; empty if there is none."""
        written = str(self.capability_args.get("mac", "")).lower().replace("-", ":")
        return written if _MAC.fullmatch(written) else ""

    def cni_args_with_mac(self, runtime_args: str) -> str:
        """Return the container runtime's `CNI_ARGS`, with the MAC requested for this interface added.

        The macvlan plugin reads the MAC only from `CNI_ARGS` or `runtimeConfig`.
        """
        if not self.mac:
            return runtime_args
        kept = [pair for pair in runtime_args.split(";") if pair.partition("=")[0] not in ("", "IgnoreUnknown", "MAC")]
        return ";".join(["IgnoreUnknown=1", *kept, f"MAC={self.mac}"])

    @property
    def to_json(self) -> dict[str, object]:
        """Serialise this request for a secondary interface as JSON; the inverse of `read_secondary_interface`."""
        return {
            "interface": self.interface,
            "network": self.network,
            "configuration": self.plugin_chain.to_conflist,
            "capabilities": dict(self.capability_args),
            "args": dict(self.args),
            "gateways": [str(gateway) for gateway in self.gateways],
        }


def read_secondary_interface(root: JsonFields) -> SecondaryInterfaceSpec:
    """Parse the JSON request for a container's secondary interface; raise `CniError` if it is invalid."""
    interface = root.get_string("interface")
    check_interface_name(interface)
    chain = read_plugin_chain(JsonFields(root.get_object("configuration").values), root.get_string("network"))
    return SecondaryInterfaceSpec(
        interface,
        root.get_string("network") or chain.name,
        chain,
        root.get_object("capabilities").values,
        root.get_object("args").values,
        read_gateways(root.get_strings("gateways")),
    )


def read_gateways(texts: tuple[str, ...]) -> tuple[IPAddress, ...]:
    """Parse default gateway IPs; raise `CniError` if an IP is invalid, or if two are of the same address family."""
    try:
        gateways = tuple(map(parse_address, texts))
    except LocalError as exc:
        raise invalid_config_error(f"invalid gateway address: {exc}") from exc
    if len({gateway.version for gateway in gateways}) < len(gateways):
        raise invalid_config_error(f"{', '.join(texts)}: only one default gateway per address family is allowed")
    return gateways


def check_interface_name(name: str) -> None:
    """Raise `CniError` if an interface cannot have this name."""
    if not is_interface_name(name):
        raise invalid_config_error(
            f"the interface name {name[:80]!r} is invalid; use 1 to 15 characters, no whitespace, '/' or ':'"
        )
    if name == "lo":
        raise invalid_config_error("the interface name lo is reserved for the loopback interface; use another name")


def extract_addresses_and_mac(result: Mapping[str, object], interface: str) -> tuple[tuple[str, ...], str]:
    """Extract an interface's CIDR addresses and MAC from a CNI result."""
    parsed = read_result(JsonFields(result))
    indexes = {
        index
        for index, result_interface in enumerate(parsed.interfaces)
        if result_interface.name == interface and result_interface.sandbox
    }
    mac = next((parsed.interfaces[index].mac for index in sorted(indexes)), "")
    return tuple(
        str(address.cidr)
        for address in parsed.addresses
        if address.interface_index is None or address.interface_index in indexes
    ), mac
