"""The rules that lead connections with HTTP rules through the proxy, in the syntax of nft. Pure.

    client ──► bridge ──► policy ──► port of the server ──┐ `entering` gives the frame to the proxy
                                                          ▼
    server ◄── bridge ◄── policy ◄───────────────────── proxy, which calls from the client's address
      └──────► `leaving` gives the answers the proxy's MAC

A connection of a container to a server outside makes the same detour where the client is:

    client ──► `leaving` gives the frame the proxy's MAC ──► bridge ──► proxy ──► `calling` ──► host ──► outside
      ◄── proxy ◄── `entering` gives the answers to the proxy ◄── host ◄── outside

Policy allows it only with the mark that `leaving` and `calling` set.

All packets pass the port of the server, also those from services and from outside, and policy has judged both halves of
the connection before. If the proxy is gone, so is its device, and the packets are dropped.

`towards` and `back` remember the connections of the proxy, so that a change of rules does not interrupt them. A second
table drops what reaches the port of a container that has no such rules yet.
"""

from collections.abc import Iterator, Mapping

from weave.nft.connections import MAX_CONNECTIONS, SHORT_TIMEOUT
from weave.nft.places import FROM_HOST, FROM_PROXY, HTTP_PROXY, OWN, STEERING, UNSTEERED, hook_text
from weave.npc.ruleset.model import ADDRESS, ADDRESS_PORT, FAMILIES, Steering, digest

PORTS_OF_A_CHAIN = 255
"""The kernel refuses a chain at more devices."""
CALLING_PORTS = "10000-32767"
"""The proxy calls servers from these ports. They are others than those that clients use by default, because the host
would take two connections with the same ends for one."""
_CONNECTIONS = ("towards", "back", "outward")
"""The sets that remember the connections of the proxy. Its keepalives renew those that are idle."""
_PROTOCOL = {4: "ip", 6: "ip6"}
_IS_JUDGED = f"meta mark & {FROM_PROXY} == {FROM_PROXY}"
_JUDGED = f"meta mark set meta mark | {FROM_PROXY}"
_REQUEST = {family: f"{name} saddr . tcp sport . {name} daddr . tcp dport" for family, name in _PROTOCOL.items()}
_REPLY = {family: f"{name} daddr . tcp dport . {name} saddr . tcp sport" for family, name in _PROTOCOL.items()}


def steering_lines(old: Steering | None, new: Steering | None,
                   outline: Mapping[str, object] | None = None) -> Iterator[str]:
    """Yield the commands that change the rules, to be run as one transaction.

    `old` is None if the rules are not known. Then `outline` is what nft lists of the table, so that the connections of
    a proxy that still runs are kept; None if there is no table.
    """
    if old == new:
        return
    if new is None:
        yield f"delete table {STEERING}"
        yield f"delete table {UNSTEERED}"
        yield f"delete table {OWN}"
        return
    if old is None or old.mac != new.mac:
        if old is None and outline is not None and new.mac in str(outline):
            yield from _all_but_connections(outline)
        else:
            yield from (f"add table {STEERING}", f"delete table {STEERING}", f"add table {STEERING}")
            for family in FAMILIES:
                port = ADDRESS_PORT[family].value
                yield from (f"add set {STEERING} {name}{family} {{ type {port} . {port}; size {MAX_CONNECTIONS}; "
                            f"flags dynamic,timeout; timeout {SHORT_TIMEOUT}; }}" for name in _CONNECTIONS)
        yield f"add chain {STEERING} steer"
        for family in FAMILIES:
            yield f"add rule {STEERING} steer update @towards{family} {{ {_REQUEST[family]} }}"
        yield f'add rule {STEERING} steer ether daddr set {new.mac} fwd to "{HTTP_PROXY}"'
        yield f"add chain {STEERING} out"
        for family in FAMILIES:
            yield f"add rule {STEERING} out update @outward{family} {{ {_REQUEST[family]} }}"
        yield f"add rule {STEERING} out {_JUDGED} ether daddr set {new.mac}"
        yield f"add chain {STEERING} called"
        for family in FAMILIES:
            yield (f"add rule {STEERING} called tcp sport {CALLING_PORTS} "
                   f"update @back{family} {{ {_REPLY[family]} }} accept")
        yield f"add chain {STEERING} calling {{ {hook_text(STEERING, 'calling', (HTTP_PROXY,))} }}"
        yield f"add rule {STEERING} calling ether daddr {new.gateway} tcp sport {CALLING_PORTS} {_JUDGED}"
    else:
        yield from _removed(old)
    yield from _added(new)
    yield from _guard(new)
    if old is None or old.bridge != new.bridge:
        yield from _own(new)


def _all_but_connections(outline: Mapping[str, object]) -> Iterator[str]:
    """Yield the commands that remove everything from the table but the connections of the proxy."""
    listed = outline.get("nftables")
    assert isinstance(listed, list)
    names = {kind: [item[kind]["name"] for item in listed if kind in item] for kind in ("chain", "map", "set")}
    kept = {f"{name}{family}" for name in _CONNECTIONS for family in FAMILIES}
    yield from (f"flush chain {STEERING} {name}" for name in names["chain"])
    yield from (f"delete map {STEERING} {name}" for name in names["map"])
    yield from (f"delete chain {STEERING} {name}" for name in names["chain"])
    yield from (f"delete set {STEERING} {name}" for name in names["set"] if name not in kept)


def _family(address: str) -> int:
    return 6 if ":" in address else 4


def _names(found: Mapping[str, tuple[str, ...]]) -> dict[tuple[str, ...], str]:
    return {ranges: digest(ranges) for ranges in sorted(set(found.values()))}


def _port_groups(steering: Steering) -> Iterator[tuple[int, tuple[str, ...]]]:
    """Return the ports in numbered groups, each of which gets its own chains."""
    ports = steering.ports
    return enumerate(ports[start:start + PORTS_OF_A_CHAIN] for start in range(0, len(ports), PORTS_OF_A_CHAIN))


def _removed(old: Steering) -> Iterator[str]:
    for number, _ in _port_groups(old):
        yield f"delete chain {STEERING} entering{number}"
        yield f"delete chain {STEERING} leaving{number}"
    yield from (f"delete map {STEERING} {name}{family}" for family in FAMILIES for name in ("servers", "clients"))
    for free, name in _names(old.servers).items():
        yield f"delete chain {STEERING} to-{name}"
        if free:
            yield f"delete set {STEERING} free-{name}"
    for name in _names(old.clients).values():
        yield f"delete chain {STEERING} from-{name}"
        yield f"delete set {STEERING} judged-{name}"


def _added(new: Steering) -> Iterator[str]:
    for free, name in _names(new.servers).items():
        yield f"add chain {STEERING} to-{name}"
        if free:
            yield from _ranges(f"free-{name}", free)
            yield f"add rule {STEERING} to-{name} {_PROTOCOL[_family(free[0])]} saddr @free-{name} accept"
        yield f"add rule {STEERING} to-{name} goto steer"
    for judged, name in _names(new.clients).items():
        yield f"add chain {STEERING} from-{name}"
        yield from _ranges(f"judged-{name}", judged)
        yield f"add rule {STEERING} from-{name} {_PROTOCOL[_family(judged[0])]} daddr @judged-{name} goto out"
    yield from _targets("servers", "to", new.servers)
    yield from _targets("clients", "from", new.clients)
    for number, ports in _port_groups(new):
        for chain, rules in (("entering", _entering(new)), ("leaving", _leaving(new))):
            yield f"add chain {STEERING} {chain}{number} {{ {hook_text(STEERING, chain, ports)} }}"
            yield from (f"add rule {STEERING} {chain}{number} {rule}" for rule in rules)


def _entering(new: Steering) -> Iterator[str]:
    """Yield the rules for frames to a container."""
    yield "meta l4proto != tcp accept"
    yield f"ether saddr {new.mac} goto called"
    yield f'{_IS_JUDGED} ether daddr set {new.mac} fwd to "{HTTP_PROXY}"'  # answers from outside
    yield f"meta mark & {FROM_HOST} == {FROM_HOST} accept"  # a node always reaches its own pods
    for family in FAMILIES:
        yield f"{_REQUEST[family]} @towards{family} goto steer"
        yield f"{_PROTOCOL[family]} daddr . tcp dport vmap @servers{family}"


def _leaving(new: Steering) -> Iterator[str]:
    """Yield the rules for frames from a container."""
    yield f"ether saddr {new.mac} counter drop"  # a container that poses as the proxy
    for family in FAMILIES:
        yield f"{_REQUEST[family]} @back{family} ether daddr set {new.mac} accept"
    yield f"ether daddr != {new.gateway} accept"
    for family in FAMILIES:
        yield f"{_REQUEST[family]} @outward{family} goto out"
        yield f"{_PROTOCOL[family]} saddr . tcp dport vmap @clients{family}"


def _ranges(name: str, ranges: tuple[str, ...]) -> Iterator[str]:
    yield f"add set {STEERING} {name} {{ type {ADDRESS[_family(ranges[0])].value}; flags interval; }}"
    yield f"add element {STEERING} {name} {{ {', '.join(ranges)} }}"


def _targets(name: str, prefix: str, found: Mapping[str, tuple[str, ...]]) -> Iterator[str]:
    """Yield the map from addresses with ports to the chains for their ranges."""
    names = _names(found)
    for family in FAMILIES:
        yield f"add map {STEERING} {name}{family} {{ type {ADDRESS_PORT[family].value} : verdict; }}"
        listed = ", ".join(f"{key} : goto {prefix}-{names[ranges]}" for key, ranges in sorted(found.items())
                           if _family(key) == family)
        if listed:
            yield f"add element {STEERING} {name}{family} {{ {listed} }}"


def _own(new: Steering) -> Iterator[str]:
    """Mark what the host itself sends. Packets of others may have its address, too, by masquerading.

    Mark the answers to connections that the proxy judges on their way to the outside, too.
    """
    yield from (f"add table {OWN}", f"delete table {OWN}", f"add table {OWN}")
    yield f"add chain {OWN} own {{ {hook_text(OWN, 'own')} }}"
    yield f"add chain {OWN} judged {{ {hook_text(OWN, 'judged')} }}"
    yield f"add rule {OWN} judged {_IS_JUDGED} ct mark set ct mark | {FROM_PROXY}"
    for chain in ("judged", "own"):
        yield f"add rule {OWN} {chain} ct direction reply ct mark & {FROM_PROXY} == {FROM_PROXY} {_JUDGED}"
    yield f'add rule {OWN} own oifname "{new.bridge}" meta l4proto tcp meta mark set meta mark | {FROM_HOST}'


def _guard(new: Steering) -> Iterator[str]:
    """Close the servers at all ports without the rules, such as that of a container that has just got an address."""
    at = UNSTEERED
    yield from (f"add table {at}", f"delete table {at}", f"add table {at}")
    yield f"add chain {at} sending {{ {hook_text(at, 'sending')} }}"
    yield f"add set {at} ports {{ type iface_index; }}"
    yield f"add element {at} ports {{ {', '.join(f'{chr(34)}{port}{chr(34)}' for port in (*new.ports, HTTP_PROXY))} }}"
    yield f"add rule {at} sending oif @ports accept"
    for family in FAMILIES:
        listed = ", ".join(server for server in sorted(new.servers) if _family(server) == family)
        yield f"add set {at} servers{family} {{ type {ADDRESS_PORT[family].value}; }}"
        if listed:
            yield f"add element {at} servers{family} {{ {listed} }}"
        yield f"add rule {at} sending {_PROTOCOL[family]} daddr . tcp dport @servers{family} counter drop"
