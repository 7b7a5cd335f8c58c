"""Parse the pod annotations and the container label that select secondary networks. No I/O.

    k8s.v1.cni.cncf.io/networks: cameras, storage@san0, infra/backup
    k8s.v1.cni.cncf.io/networks: '[{"name": "cameras", "interface": "cam0", "ips": ["192.0.2.5/24"]}]'

The syntax is the Network Plumbing Working Group's standard, as used by Multus.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from weave.cni.errors import CniError
from weave.cni.extra import check_interface_name, read_gateways
from weave.cni.reading import JsonFields
from weave.errors import LocalError
from weave.model.addresses import parse_address, parse_ip_interface

NETWORKS = "k8s.v1.cni.cncf.io/networks"
DEFAULT_NETWORK = "v1.multus-cni.io/default-network"
MAIN_INTERFACE = "eth0"
MAX_NETWORKS = 32
"""The maximum number of secondary networks per pod."""
CAPABILITIES = {
    "ips": "ips",
    "mac": "mac",
    "portMappings": "portMappings",
    "bandwidth": "bandwidth",
    "infiniband-guid": "infinibandGUID",
    "deviceID": "deviceID",
}
"""Keys of the annotation, and the corresponding capability names."""
_MAC = re.compile(r"[0-9a-f]{2}([:-][0-9a-f]{2}){5}", re.IGNORECASE)
_NAME = re.compile(r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?")


class InvalidNetworkSelection(LocalError):  # noqa: N818 - named after the annotation
    """An invalid network selection annotation. The message names the invalid part."""


@dataclass(frozen=True, slots=True)
class NetworkSelection:
    """One network that a pod selects."""

    namespace: str
    name: str
    interface: str = ""
    """The interface name; if empty, `net1` for the first network, `net2` for the second, and so on."""
    capability_args: Mapping[str, object] = field(default_factory=dict, hash=False)
    args: Mapping[str, object] = field(default_factory=dict, hash=False)
    gateways: tuple[str, ...] = ()

    @property
    def attachment_definition_name(self) -> str:
        """Return `NAMESPACE/NAME` of the NetworkAttachmentDefinition, or only `NAME` if there is no namespace."""
        return f"{self.namespace}/{self.name}" if self.namespace else self.name


def parse_network_selections(text: str, namespace: str) -> tuple[NetworkSelection, ...]:
    """Parse a network selection annotation. Unqualified network names default to `namespace`."""
    try:
        selections = (
            _parse_json_form(text, namespace)
            if any(sign in text for sign in '[{"')
            else tuple(_parse_short_form(word.strip(), namespace) for word in text.split(",") if word.strip())
        )
    except CniError as exc:
        raise InvalidNetworkSelection(str(exc)) from exc
    if len(selections) > MAX_NETWORKS:
        raise InvalidNetworkSelection(f"the pod selects {len(selections)} networks; the limit is {MAX_NETWORKS}")
    return selections


def assign_interface_names(selections: Sequence[NetworkSelection]) -> list[str]:
    """Return the interface name for each network that a pod selects. The default for the Nth network is `netN`."""
    names: list[str] = []
    for number, selection in enumerate(selections, 1):
        name = selection.interface or f"net{number}"
        if name in (*names, MAIN_INTERFACE):
            raise InvalidNetworkSelection(
                f"duplicate interface name {name}; give {selection.attachment_definition_name} another name, like "
                f"{selection.attachment_definition_name}@net{len(selections) + 1}"
            )
        names.append(name)
    return names


def _parse_short_form(text: str, namespace: str) -> NetworkSelection:
    path, at, interface = text.partition("@")
    if at:
        check_interface_name(interface)
    first, slash, name = path.partition("/")
    return NetworkSelection(
        _check_kubernetes_name(first, text) if slash else namespace,
        _check_kubernetes_name(name if slash else first, text),
        interface,
    )


def _check_kubernetes_name(name: str, text: str) -> str:
    if not _NAME.fullmatch(name):
        raise InvalidNetworkSelection(
            f"{text[:80]!r} is not a network; write NAME, NAMESPACE/NAME or NAMESPACE/NAME@INTERFACE, in lower case"
        )
    return name


def _parse_json_form(text: str, namespace: str) -> tuple[NetworkSelection, ...]:
    try:
        value = json.loads(text)
    except (ValueError, RecursionError) as exc:
        raise InvalidNetworkSelection(f"the value is not valid JSON: {exc}") from exc
    if not isinstance(value, list):
        raise InvalidNetworkSelection('its JSON should be a list of networks, like [{"name": "cameras"}]')
    return tuple(_read_selection(entry, namespace) for entry in JsonFields({"networks": value}).get_objects("networks"))


def _read_selection(entry: JsonFields, namespace: str) -> NetworkSelection:
    name = entry.get_string("name")
    if not name:
        raise InvalidNetworkSelection(f"{entry.key_path('name')} is missing")
    interface = entry.get_string("interface") or entry.get_string("interfaceRequest")
    if interface:
        check_interface_name(interface)
    _check_capability_args(entry)
    gateways = entry.get_strings("default-route")
    read_gateways(gateways)
    capabilities = {capability: entry.values[key] for key, capability in CAPABILITIES.items() if entry.values.get(key)}
    given = entry.get_string("namespace")
    return NetworkSelection(
        _check_kubernetes_name(given, given) if given else namespace,
        _check_kubernetes_name(name, name),
        interface,
        capabilities,
        entry.get_object("cni-args").values,
        gateways,
    )


def _check_capability_args(entry: JsonFields) -> None:
    """Validate the IPs, MAC, port mappings and bandwidth in a pod's network selection.

    The CNI plugins would reject invalid values later, but with unclear error messages.
    """
    for text in entry.get_strings("ips"):
        try:
            parse_ip_interface(text) if "/" in text else parse_address(text)
        except LocalError as exc:
            raise InvalidNetworkSelection(f"{entry.key_path('ips')}: {exc}") from exc
    mac = entry.get_string("mac")
    if mac and not _MAC.fullmatch(mac):
        raise InvalidNetworkSelection(
            f"{entry.key_path('mac')} {mac[:40]!r} is not a MAC address; write it like 02:42:ac:11:00:02"
        )
    entry.get_objects("portMappings")
    entry.get_object("bandwidth")
