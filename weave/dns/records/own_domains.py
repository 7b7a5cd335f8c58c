"""The names outside the weave domain that weave answers for: those of `weave dns add`, and the host names of sites.

weave does not own these domains. It answers only the address queries for these names, so that other names and other
records, such as the TXT record of an ACME challenge, still come from the upstream servers. No I/O.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.dns import rtypes
from weave.dns.labels import Labels, is_valid_fqdn
from weave.errors import LocalError
from weave.model.addresses import IPAddress, is_address, parse_address

type Target = IPAddress | str
"""An address, or the name of a container or a service without the weave domain."""
type ZoneUpstreams = Mapping[Labels, tuple[IPAddress, ...]]
"""The domains that a resolver of the LAN forwards to weave, each with the servers that have its public records."""

WILDCARD = b"*"
ADDRESS_QUERIES = frozenset({rtypes.A, rtypes.AAAA, rtypes.ANY, 64, 65})
"""Includes SVCB and HTTPS, whose public records may have other addresses (RFC 9460)."""


def parse_target(text: str) -> Target:
    """Return an address, or else the name."""
    return parse_address(text) if is_address(text) else text


def is_own_name(fqdn: str) -> bool:
    """Return whether a name in lower case, with the final dot, is a valid name or wildcard."""
    return is_valid_fqdn(fqdn.removeprefix("*."))


def qualify_own_name(text: str, weave_domain: str) -> str:
    """Return the FQDN of a name or wildcard; raise `LocalError` if it is invalid, or in a zone of weave."""
    fqdn = text.strip().lower().removesuffix(".") + "."
    if not is_own_name(fqdn):
        raise LocalError(f"{text[:80]!r} is not a valid name; write it like nas.example.com or *.home.example.com")
    for zone in (weave_domain, "localhost.", "in-addr.arpa.", "ip6.arpa."):
        if f".{fqdn}".endswith(f".{zone}"):
            raise LocalError(f"{text!r} is in {zone}; wildcards and sites need a domain of your own")
    return fqdn


@dataclass(frozen=True, slots=True)
class OwnDomainNames:
    """The targets of each name."""

    added: Mapping[Labels, frozenset[Target]] = field(default_factory=dict)
    sites: Mapping[Labels, frozenset[IPAddress]] = field(default_factory=dict)
    public_addresses: Mapping[IPAddress, frozenset[IPAddress]] = field(default_factory=dict)
    """The IPs at which clients outside its network reach a container IP or a service IP."""

    def find(self, name: Labels) -> frozenset[Target] | None:
        """Return the targets of a name: of an added name, or else of a site, or else of the longest wildcard.

        A site without a running proxy exists, but has no targets.
        """
        if len(name) < 2 or not (self.added or self.sites):
            return None
        wildcards = ((WILDCARD, *name[depth:]) for depth in range(1, len(name)))
        exact = self.added.get(name, self.sites.get(name))
        return exact or next(filter(None, map(self.added.get, wildcards)), exact)

    def exists(self, name: Labels) -> bool:
        """Return whether weave has a name, or a name below it."""
        return self.find(name) is not None or any(known[-len(name) :] == name for known in (*self.added, *self.sites))
