"""The entries of the gossip channel `dns`: one entry per (container, name, address) tuple.

The key is derived from the value. So publishing the same registration twice changes nothing, and an entry with a wrong
key is recognised as invalid. The decoder accepts only the encoder's output.
"""

from dataclasses import dataclass
from hashlib import blake2b
from ipaddress import IPv4Address, IPv6Address

from weave.api.text.ids import short_id
from weave.defaults import EXTERN_OWNER_ID
from weave.dns.labels import is_valid_fqdn
from weave.dns.limits import MAX_CONTAINER_ID
from weave.errors import LocalError
from weave.model.addresses import IPAddress
from weave.wire import WireError, expect_bytes, expect_list, expect_str, pack, unpack

SERVICE = "weave:service"
"""The placeholder container id in the DNS entries of services."""
_KEY_PREFIX = b"n"
_EXTERNAL_SUFFIX = pack(EXTERN_OWNER_ID)
_KEY_DIGEST_BYTES = 16
_MAX_VALUE_BYTES = 1024


@dataclass(frozen=True, slots=True)
class NameEntry:
    """One DNS record that a container has registered: a name and one IP address."""

    fqdn: str
    """The FQDN in lower case, with the trailing dot."""
    address: IPAddress
    container: str
    """The container id as supplied by the caller; empty if the name does not belong to a container."""

    @property
    def is_default_hostname(self) -> bool:
        """Return whether the name is the container's short id, which Docker and Podman use as its hostname."""
        label = self.fqdn.partition(".")[0]
        return label != self.container and label == short_id(self.container)


def encode_name_entry(entry: NameEntry) -> tuple[bytes, bytes]:
    """Encode a DNS record as the key and the value of a gossip entry."""
    value = pack([entry.fqdn, entry.address.packed, entry.container])
    return _derive_entry_key(value), value


def decode_name_entry(key: bytes, value: bytes) -> NameEntry:
    """Decode a peer's entry; raise `WireError` unless it has the canonical encoding of `encode_name_entry`."""
    fields = expect_list(unpack(value, max_bytes=_MAX_VALUE_BYTES, max_items=3), "name entry", size=3)
    fqdn = expect_str(fields[0], "name")
    address = _decode_address(expect_bytes(fields[1], "address of a name", max_len=16))
    container = expect_str(fields[2], "container of a name", max_len=MAX_CONTAINER_ID)
    if not is_valid_fqdn(fqdn):
        raise WireError(f"{fqdn!r} is not a valid lowercase host name")
    if is_invalid_container_ip(address):
        raise WireError(f"{fqdn} has the address {address}, which no container can have")
    entry = NameEntry(fqdn, address, container)
    if (key, value) != encode_name_entry(entry):
        raise WireError(f"invalid DNS record for {fqdn}: the encoding is not canonical")
    return entry


def is_external_entry(value: bytes) -> bool:
    """Return whether the value of an entry names an external address, without decoding the value."""
    return value.endswith(_EXTERNAL_SUFFIX)


def validate_dns_record(container: str, address: IPAddress) -> None:
    """Raise `LocalError` if other peers would reject a DNS record with this container id or address."""
    if len(container) > MAX_CONTAINER_ID or not container.isprintable():
        raise LocalError(f"the container id {container[:40]!r} must be at most {MAX_CONTAINER_ID} printable characters")
    if is_invalid_container_ip(address):
        raise LocalError(f"{address} is a loopback, multicast or unspecified address, which no container can have")


def is_invalid_container_ip(address: IPAddress) -> bool:
    """Return whether an address is loopback, multicast or unspecified, and so cannot belong to a container."""
    return address.is_loopback or address.is_multicast or address.is_unspecified


def _derive_entry_key(value: bytes) -> bytes:
    return _KEY_PREFIX + blake2b(value, digest_size=_KEY_DIGEST_BYTES).digest()


def _decode_address(packed: bytes) -> IPAddress:
    if len(packed) == 4:
        return IPv4Address(packed)
    if len(packed) == 16:
        return IPv6Address(packed)
    raise WireError("invalid address in a DNS record: expected 4 or 16 bytes")
