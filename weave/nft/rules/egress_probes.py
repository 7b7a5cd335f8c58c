"""The rules that record and drop the egress probes of `weave check` after SNAT, so that no probe leaves a host. No I/O.

A probe is a TCP SYN to the HTTPS port of a documentation address (RFC 5737, RFC 3849). Hosts without a default route
cannot forward that SYN, so their probes go to `LAN_PORT` of an address on the LAN, and have the TTL of probes.
"""

from weave.nft.hooks import PROBE_TTLS
from weave.nft.rules.snat_marker import TTL_FIELD
from weave.nft.table import IP, Chain, NftSet, SetUpdateMethod

DESTINATIONS = {4: "192.0.2.199", 6: "2001:db8:6783::199"}
PORT = 443
"""The port that a firewall is most likely to allow."""
LAN_PORT = 29_174
"""A port that no server is likely to use."""
SETS = {4: "probes4", 6: "probes6"}
CHAIN = "drop_probes"
MAX_RECORDS = 4096
RECORD_TIMEOUT = "20s"
"""Longer than a check waits for the gateway."""


def probe_sets() -> list[NftSet]:
    """Return the sets that record each probe's source IP after SNAT, and its source port before SNAT."""
    return [
        NftSet(
            name,
            f"type ipv{version}_addr . inet_proto . inet_service; size {MAX_RECORDS}; "
            f"flags dynamic,timeout; timeout {RECORD_TIMEOUT};",
            update_method=SetUpdateMethod.DYNAMIC,
        )
        for version, name in SETS.items()
    ]


def probe_chain() -> Chain:
    """Return the chain for outbound SYNs. The drop is a rule of its own, because `update` fails if the set is full."""
    rules = []
    for version, ip in IP.items():
        record = f"update @{SETS[version]} {{ {ip} saddr . meta l4proto . ct original proto-src }}"
        for is_probe in (
            f"{ip} daddr {DESTINATIONS[version]} tcp dport {PORT}",
            f"{TTL_FIELD[version]} {PROBE_TTLS[0]}-{PROBE_TTLS[-1]} tcp dport {LAN_PORT}",
        ):
            rules += [f"{is_probe} {record}", f"{is_probe} drop"]
    return Chain(CHAIN, rules)


def parse_record(key: bytes) -> tuple[bytes, int]:
    """Return the packed IP and the port in a key of the sets. The kernel pads each field to four bytes."""
    return key[:-8], int.from_bytes(key[-4:-2])
