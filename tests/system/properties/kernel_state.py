"""Read the kernel state of all hosts and containers of a lab as lines that can be compared between labs.

The lines omit only what traffic or time determines: counters, set elements that expire or that rules add,
learned neighbours and FDB entries, interface indexes, random MACs, SNAT ports, and the choice among backends.
"""

import re
import subprocess
from collections.abc import Iterator, Mapping
from ipaddress import ip_address, ip_network

from tests.system.properties.configuration import (
    EAST_HOST,
    FIRST_HOST,
    FLOW_PORT,
    Configuration,
    East,
    container_name,
    external_ip,
    host_address,
    service_address,
    service_name,
)
from tests.system.properties.network import Network, is_forwarder
from weave.lab import kernel
from weave.lab.names import namespace
from weave.nft.hooks import HTTP_PROXY, VIA
from weave.nft.table import REVISION
from weave.npc.http.proxy import MACS

READ_DEADLINE_S = 120.0
VIA_DIGEST = f"table {VIA}, chain {REVISION}, "
"""The digest of this table covers the IPs of forwarders, which are not static."""
_TABLE = re.compile(r"^table (.*?) \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
_OBJECT = re.compile(r"^\t(\w.*?) \{\n(.*?)^\t\}", re.MULTILINE | re.DOTALL)
_ELEMENTS = re.compile(r"elements = \{(.*?)\}", re.DOTALL)
_STEERING_SET = re.compile(r"set (?:direct|proxied)-(\w+) \{[^}]*elements = \{([^}]*)\}")
_TRANSIENT = re.compile(r"flags .*(dynamic|timeout)")
_RANDOM_ADDRESS = re.compile(r"fe80::[0-9a-f:]+|[0-9a-f]{2}(:[0-9a-f]{2}){5}")
"""The kernel chooses the MAC of the proxy's bridge port, and derives the link-local address from that MAC."""
_TUPLE = re.compile(r"src=(\S+) dst=(\S+) sport=(\d+) dport=(\d+)")
_LIST_NETWORK_STATE = """
ip -brief link | sed 's/^/link /'
ip -oneline address | while read -r _ device _ address _; do echo address $device $address; done
ip route show table all | sed 's/^/route /'
ip -4 rule | sed 's/^/IPv4 rule /'
ip -6 rule | sed 's/^/IPv6 rule /'
ip neighbour show nud permanent | sed 's/^/neighbour /'
ip neighbour show proxy | sed 's/^/neighbour /'
bridge fdb | sed 's/^/fdb /'
"""


def read(running: Network) -> set[str]:
    """Return the tables, links, addresses, routes, rules, neighbours and NAT entries of every namespace."""
    configuration = running.configuration
    namespaces = {host: namespace(running.hosts.name, host) for host in configuration.hosts}
    namespaces |= {container_name(slot): running.container_netns(slot) for slot in configuration.containers}
    clusterset_ips = _clusterset_ips(running)
    forwarder_ips = _forwarder_ips(running)
    lines = set()
    for machine, netns in namespaces.items():
        names = {**clusterset_ips, **forwarder_ips, **_proxy_mac(running, machine)}
        with running.hosts.npc_paused(machine):  # it renews a set twice a second, and nft starts over after each change
            ruleset = _run(netns, "nft --stateless list ruleset")
        ruleset = _name_forwarders_in_ranges(ruleset, forwarder_ips)
        for line in (*table_lines(ruleset), *_network_state(netns), *_nat_entries(netns, configuration)):
            lines.add(f"{machine}: {' '.join(names.get(word, word) for word in line.split())}")
    return {line for line in lines if VIA_DIGEST not in line}


def _proxy_mac(running: Network, machine: str) -> Mapping[str, str]:
    """Name the random MAC of a host's HTTP proxy."""
    path = running.hosts.npc_socket(machine).with_suffix(".http") / MACS
    return {path.read_text().split()[0]: "<proxy>"} if path.exists() else {}


def _clusterset_ips(running: Network) -> Mapping[str, str]:
    """Name the ClusterSet IPs of the services that east imports, which are not static."""
    if running.configuration.east is not East.JOINED:
        return {}
    report = running.hosts.client(EAST_HOST).request_json("GET", "imports")
    assert isinstance(report, dict)
    return {address: f"<{row['Name']}>" for row in report["Services"] for address in row["Addresses"]}


def _forwarder_ips(running: Network) -> Mapping[str, str]:
    """Name the IPs of forwarders, which are not static."""
    rows = filter(is_forwarder, running.hosts.report(FIRST_HOST)["Endpoints"])
    return {address.partition("/")[0]: f"<{row['ContainerID']}>" for row in rows for address in row["Addresses"]}


def _name_forwarders_in_ranges(ruleset: str, forwarder_ips: Mapping[str, str]) -> str:
    """Rewrite the ranges of HTTP rules, and the digests of those ranges, so that they depend on no forwarder's IP."""
    names = {
        ip_address(address) + offset: f"{name}{offset:+}"
        for address, name in forwarder_ips.items()
        for offset in (-1, 0, 1)
    }
    for digest, elements in _STEERING_SET.findall(ruleset):
        ranges = [[*map(ip_network, element.strip().split("-"))] for element in elements.split(",")]
        bounds = sorted(names.get(bound, str(bound)) for cidrs in ranges for bound in (cidrs[0][0], cidrs[-1][-1]))
        ruleset = ruleset.replace(f"{{{elements}}}", f"{{{','.join(bounds)}}}")
        ruleset = ruleset.replace(digest, f"{hash(tuple(bounds)):x}")
    return ruleset


def _run(netns: str, script: str) -> str:
    command = kernel.inside(netns, "sh", "-ec", script)
    return subprocess.run(command, capture_output=True, text=True, timeout=READ_DEADLINE_S, check=True).stdout


def table_lines(ruleset: str) -> Iterator[str]:
    """Yield one line for each table, object, rule and lasting set element of an `nft list` output."""
    for table, objects in _TABLE.findall(ruleset):
        yield f"table {table}"
        for name, body in _OBJECT.findall(objects):
            yield f"table {table}, {name}"
            for index, rule in enumerate(_ELEMENTS.sub("", body).strip().splitlines()):
                yield f"table {table}, {name}, line {index}: {rule}"
            for elements in [] if _TRANSIENT.search(body) else _ELEMENTS.findall(body):
                yield from (f"table {table}, {name}: {element}" for element in elements.split(","))


def _network_state(netns: str) -> Iterator[str]:
    for line in _run(netns, _LIST_NETWORK_STATE).splitlines():
        is_learned = line.startswith("fdb") and not re.search("permanent|static|extern_learn", line)
        if not is_learned:
            yield re.sub(r"@if\d+", "", _RANDOM_ADDRESS.sub("<random>", line) if HTTP_PROXY in line else line)


def _nat_entries(netns: str, configuration: Configuration) -> Iterator[str]:
    listing = _run(netns, f"conntrack --dump --proto=udp --orig-port-dst={FLOW_PORT}")
    for line in listing.splitlines():
        (source, destination, port, _), (server, translated_source, _, _) = _TUPLE.findall(line)
        if server != destination:
            yield f"DNAT {source} port {port} to {destination} → {_backend_name(configuration, destination, server)}"
        if translated_source != source:
            yield f"SNAT {source} port {port} to {destination} → {translated_source}"


def _backend_name(configuration: Configuration, destination: str, server: str) -> str:
    for slot, service in configuration.services.items():
        backends = [configuration.container_addresses(backend)[0] for backend in configuration.backends(service)]
        published = [host_address(configuration.published[slot])] if slot in configuration.published else []
        if destination in (service_address(slot), external_ip(slot), *published) and server in backends:
            return f"a backend of {service_name(slot)}"
    return server
