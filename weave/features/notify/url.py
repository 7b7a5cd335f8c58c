"""Parse the URL of a receiver, and decide which addresses a request may go to. No I/O.

A URL is a secret, so no error message quotes any part of it.
"""

import re
from base64 import b64encode
from dataclasses import dataclass
from ipaddress import IPv6Address
from string import punctuation
from urllib.parse import quote, unquote_to_bytes, urlsplit

import idna

from weave.api.monitoring.notify import MAX_URL_CHARACTERS
from weave.errors import LocalError
from weave.model.addresses import IPAddress

DEFAULT_PORTS = {"http": 80, "https": 443}
_HOST = re.compile(r"([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}\.?|[0-9a-f:]*:[0-9a-f.]*")


@dataclass(frozen=True, slots=True, repr=False)
class ReceiverUrl:
    """The parts of a URL that an HTTP request needs, in ASCII."""

    uses_tls: bool
    host: str
    port: int
    host_header: str
    target: str
    """The path and the query."""
    authorization: str
    """The header for the URL's user and password; empty if the URL has neither."""

    @property
    def path(self) -> str:
        """Return the path without the query."""
        return self.target.partition("?")[0]


def parse_url(text: str) -> ReceiverUrl:
    """Parse an HTTP or HTTPS URL; raise `LocalError` if it is invalid."""
    if len(text) > MAX_URL_CHARACTERS:
        raise LocalError(f"the URL is longer than {MAX_URL_CHARACTERS} characters")
    if not text.isprintable() or " " in text:
        raise LocalError("the URL contains a space or a control character; write a space as %20")
    try:
        parts = urlsplit(text)
        port = parts.port
        host = parts.hostname or ""
        if not host.isascii():  # Python's codec is IDNA 2003, which maps straße.example to another domain
            host = idna.encode(host, uts46=True).decode()
    except ValueError:
        raise LocalError("the URL has an invalid host or port") from None  # the cause quotes the URL
    if parts.scheme not in DEFAULT_PORTS:
        raise LocalError("the URL must start with https:// or http://")
    if not _HOST.fullmatch(host) or port == 0:
        raise LocalError("the URL has an invalid host or port")
    authority = f"[{host}]" if ":" in host else host
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    credentials = unquote_to_bytes(f"{parts.username or ''}:{parts.password or ''}")
    return ReceiverUrl(
        uses_tls=parts.scheme == "https",
        host=host,
        port=port or DEFAULT_PORTS[parts.scheme],
        host_header=authority if port is None else f"{authority}:{port}",
        target=quote(target, safe=punctuation),
        authorization="" if credentials == b":" else f"Basic {b64encode(credentials).decode()}",
    )


def require_remote_address(address: IPAddress) -> None:
    """Raise `LocalError` for an address that would reach the sending host's own services, or a cloud's metadata."""
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    if address.is_loopback or address.is_unspecified or address.is_link_local:
        kind = "link-local" if address.is_link_local else "loopback"
        raise LocalError(f"the URL's host resolves to a {kind} address; use an address that all hosts can reach")
