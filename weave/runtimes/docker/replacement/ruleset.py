"""The table `inet weave_drain` in a container that is being replaced, and `bridge weave_syn_hold` on its host. No I/O.

A client's SYN or data adds its connection to `unanswered`, and the server's data deletes it. Data on a connection that
was answered adds it to `reused`. Every write ends with a PSH segment. The times in `tcp_info` are too coarse for this:
they do not order a request that directly follows an answer.

While `hold` has an element, SYNs are dropped, and clients repeat them until the new container has the IP. The element
has a timeout, so a hold ends without the router.

The host's table holds SYNs by destination IP, because a successor receives packets before its namespace can get a
table. A peer that the held IP has dialled may connect, so that the members of a cluster can find each other. The RST of
a closed port is dropped, so that such a peer also waits until the server listens.
"""

from collections.abc import Collection, Mapping
from struct import Struct

from weave.api.replacements import MAX_HOLD_S
from weave.model.addresses import IPAddress, ip_address
from weave.nft.hooks import DRAIN, SYN_HOLD
from weave.nft.table import IP, NftSet, SetUpdateMethod, Table, base_chain, commented_rule
from weave.runtimes.docker.replacement.state import MAX_GRACE_S, Connection

UNANSWERED, REUSED = "unanswered", "reused"
REUSED_S = 1
"""How long a connection counts as reused after a further request, and as unanswered after its SYN."""
MAX_CONNECTIONS = 65535
_SYN = "tcp flags & (syn | ack) == syn"
_PORTS = Struct("!H2xH2x")
"""Each field of a concatenated key is padded to four bytes."""


def drain_table(ports: Collection[int]) -> Table:
    """Return the table for a container that listens on these TCP ports."""
    listening = f"{{ {', '.join(map(str, sorted(ports)))} }}"
    sets = [NftSet("hold", "type inet_proto; flags timeout;", update_method=SetUpdateMethod.DYNAMIC)]
    requests = [
        'iif "lo" accept',
        commented_rule(f"{_SYN} meta l4proto @hold drop", "the container is being replaced"),
        f"tcp dport != {listening} accept",
    ]
    answers = [f"tcp sport != {listening} accept"]
    for version, ip in IP.items():
        unanswered, reused = f"{UNANSWERED}{version}", f"{REUSED}{version}"
        key_type = f"type ipv{version}_addr . inet_service . inet_service"
        flags = f"{key_type}; flags dynamic, timeout; size {MAX_CONNECTIONS};"
        sets += [NftSet(name, flags, update_method=SetUpdateMethod.DYNAMIC) for name in (unanswered, reused)]
        inbound, outbound = f"{ip} saddr . tcp sport . tcp dport", f"{ip} daddr . tcp dport . tcp sport"
        requests += [
            f"{_SYN} update @{unanswered} {{ {inbound} timeout {REUSED_S}s }}",
            f"tcp flags & psh != 0 {inbound} != @{unanswered} update @{reused} {{ {inbound} timeout {REUSED_S}s }}",
            f"tcp flags & psh != 0 update @{unanswered} {{ {inbound} timeout {MAX_GRACE_S}s }}",
            f"tcp flags & rst != 0 delete @{unanswered} {{ {inbound} }}",
        ]
        answers.append(f"tcp flags & (psh | fin | rst) != 0 delete @{unanswered} {{ {outbound} }}")
    return Table(DRAIN, sets, [base_chain(DRAIN, "requests", requests), base_chain(DRAIN, "answers", answers)])


def hold_script(seconds: int) -> str:
    """Return the commands that drop SYNs for some time from now on."""
    return f"flush set {DRAIN} hold\nadd element {DRAIN} hold {{ 6 timeout {seconds}s }}\n"


def syn_hold_table(remaining_s: Mapping[IPAddress, float]) -> Table:
    """Return the table that holds the SYNs to each IP for its remaining time."""
    sets, from_held, to_held = [], [], []
    for version, ip in IP.items():
        held, dialled, address_type = f"held{version}", f"dialled{version}", f"ipv{version}_addr"
        elements = frozenset(
            f"{address} timeout {max(round(seconds * 1000), 1)}ms"
            for address, seconds in remaining_s.items()
            if address.version == version
        )
        pairs = f"type {address_type} . {address_type}; flags dynamic, timeout; size {MAX_CONNECTIONS};"
        sets += [
            NftSet(held, f"type {address_type}; flags timeout;", elements),
            NftSet(dialled, pairs, update_method=SetUpdateMethod.DYNAMIC),
        ]
        from_held += [
            f"{ip} saddr @{held} {_SYN} update @{dialled} {{ {ip} saddr . {ip} daddr timeout {MAX_HOLD_S}s }}",
            commented_rule(f"{ip} saddr @{held} tcp flags & rst != 0 tcp sequence 0 drop", "the port is still closed"),
        ]
        hold = f"{ip} daddr @{held} {_SYN} {ip} daddr . {ip} saddr != @{dialled} drop"
        to_held.append(commented_rule(hold, "the container is being replaced"))
    chains = [base_chain(SYN_HOLD, "from_held", from_held), base_chain(SYN_HOLD, "to_held", to_held)]
    return Table(SYN_HOLD, sets, chains)


def parse_connection(key: bytes) -> Connection:
    """Decode an element of the sets of connections."""
    return Connection(ip_address(key[: -_PORTS.size]), *_PORTS.unpack(key[-_PORTS.size :]))
