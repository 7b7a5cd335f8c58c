"""Encode and decode endpoints as entries of the gossip channel `endpoints`.

key    the six bytes of the MAC
value  map {"a": addresses with prefix length, "c": container, "i": interface, "l": labels, if any,
       "n": the name of the Docker or Podman network, if any}; unknown keys are skipped
"""

from weave.api.report import EndpointReport
from weave.errors import LocalError
from weave.mesh import channels
from weave.model.addresses import IPInterface, mac_bytes, parse_ip_interface
from weave.model.labels import MAX_LABELS, check_labels
from weave.model.names import PeerName
from weave.net import Endpoint
from weave.wire import Plain, WireError, expect_bytes, expect_list, expect_map, expect_str, pack, unpack

CHANNEL = channels.ENDPOINTS
MAC_BYTES = 6
MAX_ADDRESSES = 64
MAX_CONTAINER = 255
MAX_INTERFACE = 15
MAX_NETWORK_NAME = 255


def encode_endpoint(endpoint: Endpoint) -> tuple[bytes, bytes]:
    """Return key and value of the entry that announces a local endpoint."""
    body: dict[str, Plain] = {
        "a": sorted(str(address) for address in endpoint.addresses),
        "c": endpoint.container,
        "i": endpoint.interface,
    }
    if endpoint.labels:
        body["l"] = dict(sorted(endpoint.labels.items()))
    if endpoint.network_name:
        body["n"] = endpoint.network_name[:MAX_NETWORK_NAME]
    return mac_to_key(endpoint.mac), pack(body)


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
    body = expect_map(unpack(value), "an endpoint")
    return Endpoint(
        mac=mac.hex(":"),
        addresses=tuple(
            _decode_address(encoded) for encoded in expect_list(body.get("a"), "addresses", max_len=MAX_ADDRESSES)
        ),
        container=expect_str(body.get("c"), "a container", max_len=MAX_CONTAINER),
        interface=expect_str(body.get("i"), "an interface", max_len=MAX_INTERFACE),
        peer=owner,
        labels=_decode_labels(body.get("l", {})),
        network_name=expect_str(body.get("n", ""), "a network", max_len=MAX_NETWORK_NAME),
    )


def _decode_labels(encoded: object) -> dict[str, str]:
    labels = expect_map(encoded, "labels")
    if len(labels) > MAX_LABELS:
        raise WireError(f"an endpoint has {len(labels)} labels; the limit is {MAX_LABELS}")
    try:
        return check_labels({expect_str(key, "a label"): expect_str(value, "a label") for key, value in labels.items()})
    except LocalError as exc:
        raise WireError(str(exc)) from exc


def _decode_address(encoded: object) -> IPInterface:
    text = expect_str(encoded, "an address")
    try:
        return parse_ip_interface(text)
    except LocalError as exc:
        raise WireError(str(exc)) from exc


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
