"""Encode and decode endpoints as entries of the gossip channel `endpoints`.

key    the six bytes of the MAC
value  an `Endpoint`; unknown keys are skipped
"""

from collections.abc import Collection

from weave.api.report import EndpointReport
from weave.mesh import channels
from weave.model.addresses import mac_bytes
from weave.model.containers.labels import check_labels
from weave.model.containers.reported_labels import hide_unused_values
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.schema import IP_INTERFACE, TEXT, Codec, Key, Record, list_of, map_of, sort_map, text
from weave.wire import WireError, expect_bytes, unpack

CHANNEL = channels.ENDPOINTS
MAC_BYTES = 6
MAX_ADDRESSES = 64
MAX_CONTAINER = 255
MAX_INTERFACE = 15
MAX_NETWORK_NAME = 255

_ADDRESSES = Codec(lambda addresses: sorted(map(str, addresses)), list_of(IP_INTERFACE, MAX_ADDRESSES).decode)
_ENDPOINT = Record(
    Endpoint,
    keyless=("mac", "peer"),
    addresses=Key("a", _ADDRESSES),
    container=Key("c", text(MAX_CONTAINER)),
    interface=Key("i", text(MAX_INTERFACE)),
    labels=Key("l", map_of(TEXT, keys=TEXT).convert(check_labels, sort_map), omits_default=True),
    network_name=Key("n", text(MAX_NETWORK_NAME, truncates=True), omits_default=True),
)


def encode_endpoint(endpoint: Endpoint) -> tuple[bytes, bytes]:
    """Return key and value of the entry that announces a local endpoint."""
    return mac_to_key(endpoint.mac), _ENDPOINT.pack(endpoint)


def mac_to_key(mac: str) -> bytes:
    """Return the gossip key under which the endpoint with this MAC is announced."""
    return mac_bytes(mac)


def key_to_mac(key: bytes) -> str:
    """Return the MAC address that an endpoint's gossip key encodes."""
    return key.hex(":")


def decode_endpoint(owner: PeerName, key: bytes, value: bytes) -> Endpoint:
    """Decode the endpoint that a peer announces; raise `WireError` if it is invalid."""
    mac = expect_bytes(key, "the MAC of an endpoint", size=MAC_BYTES)
    if mac[0] & 1 or mac == bytes(MAC_BYTES):
        raise WireError(f"{mac.hex(':')} is not a unicast MAC address")
    return _ENDPOINT.from_map(unpack(value), mac=mac.hex(":"), peer=owner)


def endpoint_to_report(endpoint: Endpoint, peer: PeerName, nickname: str, *, is_local: bool) -> EndpointReport:
    """Return the status report's row for an endpoint on the host `peer`."""
    row: EndpointReport = {
        "MAC": endpoint.mac,
        "Addresses": [str(address) for address in endpoint.addresses],
        "ContainerID": endpoint.container,
        "Interface": endpoint.interface,
        "Peer": peer,
        "NickName": nickname,
        "Local": is_local,
        "Labels": dict(endpoint.labels),
    }
    if endpoint.network_name:
        row["Network"] = endpoint.network_name
    return row


def hide_endpoint_labels(row: EndpointReport, selector_keys: Collection[str]) -> EndpointReport:
    """Return a row without the values of the labels that neither weave nor a selector uses."""
    labels = hide_unused_values(row["Labels"], selector_keys)
    return row if labels == row["Labels"] else {**row, "Labels": labels}
