"""Two hosts that run the real diagnosis on a mock clock. The collectors return scripted readings, and do no I/O.

    c1 10.32.0.9 -- h1 10.32.0.1 (10.0.0.1) == VXLAN == (10.0.0.9) h2 10.40.0.2 -- c2 10.40.0.1, tcp/80

A reading has the name of its collector. Its value is the result, an exception to raise, or a function of the
collector's arguments. With the default readings, everything works. A case replaces some readings of one place:

    run_check("c1 c2 80", c2(read_listeners=()), everywhere(probe_outcomes={"tcp": REFUSED}))
"""

import os
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from contextvars import ContextVar
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from tests.unit.api.fake import EXPOSE, ME, SERVICE, YOU, report
from tests.unit.controllers.containers.inventory import inventory_of
from weave.api.client import NotRunning
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.check import CheckReport, HopKind
from weave.api.diagnosis.subjects import Evaluation
from weave.api.diagnosis.trace import TraceReport
from weave.api.report import Report
from weave.config.settings import parse_settings
from weave.controllers.component import CheckInputs, Component, ComponentRegistry
from weave.controllers.rpc import MAX_BYTES
from weave.diagnosis import facts
from weave.diagnosis.facts import BridgePort, ComparedHostSettings, ListeningSocket, ProbeBurstResult, RouteLookup
from weave.diagnosis.findings.names import DnsResponse, ResolvConf, ResolverFiles
from weave.diagnosis.findings.paths.packets import ANSWERED, ANSWERS
from weave.diagnosis.findings.site_responses import HttpResponse, Page
from weave.diagnosis.gather.probes import PINGS_PER_FLOW, PROBES, ProbeOutcome, SegmentTest
from weave.diagnosis.kubernetes import api_reader
from weave.diagnosis.results import HopPacketCounts
from weave.diagnosis.service import Dependencies, DiagnosisService
from weave.diagnosis.trace.messages import encode_findings, encode_host_settings
from weave.features.flows.probes import ProbeLog
from weave.model.addresses import IPAddress, ip_address, ip_interface, ip_network
from weave.model.networks import NetworkMap
from weave.net.host.bridges import HostBridges
from weave.net.model import ContainerLinkState, NextHop
from weave.nft.foreign.ruleset import FirewallRuleset, parse_iptables_save
from weave.traffic.services import findings as services
from weave.wire import pack, unpack

RANGE, LAN = ip_network("10.32.0.0/12"), ip_network("10.0.0.0/24")
GATEWAY, VIP, UPSTREAM, SERVER = "10.0.0.254", "10.0.0.50", "192.0.2.53", "198.51.100.7"
MTU, VETH, TUNNEL = 1450, "vethwe1", "vxlan-6784"
NETNS = Path(f"/proc/{os.getpid()}/ns/net")
"""A path that exists. No test enters the namespace."""
GOOD_BURST = ProbeBurstResult(40, 40, 4, 4, 32, 32, min_rtt_s=0.001)
RECORDS = {
    "c1.weave.local.": "10.32.0.9",
    "c2.weave.local.": "10.40.0.1",
    "front.weave.local.": "10.32.0.77",
    "example.com.": SERVER,
}


class Host(NamedTuple):
    """The names and addresses of a host and of its container."""

    peer: str
    name: str
    underlay_ip: str
    bridge_ip: str
    container: str
    container_ip: str
    container_mac: str


NO_FINDINGS = {**encode_findings([]), **encode_host_settings(ComparedHostSettings(6784, "weave.local."))}
"""A healthy host's response to a host request."""
H1 = Host(ME, "h1", "10.0.0.1", "10.32.0.1", "c1", "10.32.0.9", "02:00:00:00:00:01")
H2 = Host(YOU, "h2", "10.0.0.9", "10.40.0.2", "c2", "10.40.0.1", "02:00:00:00:00:02")


class Place(NamedTuple):
    """A network namespace: that of a host, or of its container."""

    host: Host
    remote: Host
    readings: dict[str, Any]
    container: Place | None = None
    """The container of a host; None for the place of a container."""


class Change(NamedTuple):
    """Readings that replace the defaults in some places."""

    places: Sequence[str]
    readings: Mapping[str, Any]


def _change(places: Sequence[str], **readings: Any) -> Change:
    return Change(places, readings)


PLACES = ("h1", "h2", "c1", "c2")
h1, h2, c1, c2 = (partial(_change, [name]) for name in PLACES)
everywhere = partial(_change, PLACES)
_current = ContextVar[Place]("place")


def read(name: str, /, *args: Any, **kwargs: Any) -> Any:
    """Return a reading of the place in which the caller runs."""
    reading = _current.get().readings[name]
    if isinstance(reading, Exception):
        raise reading
    return reading(*args, **kwargs) if callable(reading) else reading


async def _read_async(name: str, /, *args: Any) -> Any:
    return read(name, *args)


# -- builders of readings ---------------------------------------------------------------------------------------------


def iptables(chain: str, *rules: str, table: str = "filter") -> FirewallRuleset:
    """Return a firewall with rules in one built-in chain."""
    return parse_iptables_save(f"*{table}\n:{chain} ACCEPT\n" + "".join(f"-A {chain} {rule}\n" for rule in rules), 4)


def listener(port: int = 80, protocol: str = "tcp", address: str = "0.0.0.0", **state: Any) -> ListeningSocket:
    return ListeningSocket(protocol, ip_address(address), port, **state)


def resolver(*servers: str, search: Sequence[str] = ("weave.local",), ndots: int = 1, **files: Any) -> ResolverFiles:
    return ResolverFiles(ResolvConf(servers or (H1.bridge_ip,), tuple(search), ndots), **files)


def nameserver(address: str, **response: Any) -> Callable[..., DnsResponse]:
    """Return a reading of `query_nameserver` in which the responses of one server differ."""

    def query(server: str, names: Sequence[str], *_args: Any, **_kwargs: Any) -> DnsResponse:
        healthy = _query_nameserver(server, names)
        if server != address:
            return healthy
        if "lookup_error" not in response:
            return replace(healthy, **response)
        denied = tuple(names) if response["lookup_error"] == "NXDOMAIN" else ()
        return DnsResponse(server, names[0], search_names_without_address=denied, **response)

    return query


def service(*, vip_owner: str = "", **changes: Any) -> Change:
    """Return the service `front`, whose backend is c2. With `vip_owner`, the service has the external IP `VIP`."""
    vips = [{"Address": VIP, "For": ["service front"], "Holder": vip_owner, "Hosts": []}] if vip_owner else []
    rows: Any = [{**SERVICE, "Ports": ["80:80/tcp"], "Outside": vips, **changes}]
    component = Component(
        name="services",
        check=CheckInputs(
            virtual_servers=lambda: services.virtual_servers(rows),
            findings=lambda: services.service_findings(rows),
            explain_unreachable=lambda *ends: services.explain_failure(rows, *ends, NetworkMap()),
        ),
    )
    return everywhere(component=component, report_rows={"Services": rows, "Outside": rows[0]["Outside"]})


def egress_ip(owner: str, address: str = "10.0.0.60", client_ip: str = H1.container_ip, **keys: str) -> Change:
    """Return an egress rule for c1. `keys` are further keys of its report."""
    clients = [{"ContainerID": "c1", "Address": client_ip, "NickName": "h1"}]
    rule = {"Address": address, "From": ["label:app=c1"], "Holder": owner, "Problems": [], "Clients": clients}
    return everywhere(report_rows={"Egress": [{**rule, **keys}]})


def npc(**responses: Any) -> Change:
    """Return a weave-npc on h1 that allows everything, except for some responses. None is a timeout."""
    healthy = {
        "status": {"mode": "containers", "policies": 1, "source": {"well": True}},
        "kernel": {},
        "unmatched": {"unmatched": []},
        "selecting": {"policies": [{"policy": "default/db"}]},
        "matching": {"policies": ["default/db"]},
        "closed": {"closed": []},
    }
    return h1(npc_responses={**healthy, **responses})


# -- the default readings ---------------------------------------------------------------------------------------------


def _find_route(destination: IPAddress) -> RouteLookup:
    host, _, _, container = _current.get()
    if str(destination) in read("routes"):
        return read("routes")[str(destination)]
    if container is None:
        return RouteLookup("ethwe", None if destination in RANGE else ip_address(host.bridge_ip))
    if str(destination) in (host.underlay_ip, host.bridge_ip):
        return RouteLookup("lo")
    if destination in RANGE:
        return RouteLookup("weave")
    return RouteLookup("eth0", None if destination in LAN else ip_address(GATEWAY), source=ip_address(host.underlay_ip))


def _read_netns_facts(destination: IPAddress, *_args: Any, **_kwargs: Any) -> Any:
    healthy = facts.NetnsFactsForDestination(_find_route(destination), read("read_ruleset"), read("read_listeners"))
    return replace(healthy, **read("netns"))


def _read_host_netns_facts(
    _bridge: str, _source: Any = None, underlay: Any = None, external: Any = None, **options: Any
) -> facts.HostNetnsFacts:
    healthy = facts.HostNetnsFacts(
        read("read_ruleset") if options.get("reads_rules", True) else FirewallRuleset(),
        bridge_ports={VETH: replace(BridgePort(VETH, True, False, True), **read("bridge_port"))},
        peer_route=underlay and _find_route(underlay),
        route_to_external_ip=external and _find_route(external),
    )
    return replace(healthy, **read("host_netns"))


def _read_interface_state(_interface: str, **_kwargs: Any) -> facts.InterfaceState:
    host = _current.get().host
    stuck = tuple(server for server in read("read_listeners") if server.is_stuck)
    addresses = frozenset({ip_interface(f"{host.container_ip}/12")})
    return facts.InterfaceState(host.container_mac, MTU, True, addresses, listeners_with_stuck_queue=stuck)


def _inspect_container(*_args: Any) -> ContainerLinkState:
    mac = _current.get().host.container_mac
    return replace(ContainerLinkState(mac, MTU, True, frozenset(), frozenset(), VETH, mac, True), **read("veth"))


def _find_next_hop(_address: IPAddress, mac: str) -> NextHop:
    return replace(NextHop(mac, TUNNEL, ip_address(_current.get().remote.underlay_ip)), **read("forwarding_entries"))


def _query_nameserver(server: str, names: Sequence[str], *_args: Any, **_kwargs: Any) -> DnsResponse:
    records = {**RECORDS, **read("dns_records")}
    name = next((name for name in names if name in records), None)
    if name is None:
        return DnsResponse(server, names[-1], lookup_error="NXDOMAIN")
    return DnsResponse(server, name, (records[name],))


def _probe_outcome(protocol: str, destination: IPAddress) -> str:
    outcomes = read("probe_outcomes")
    return outcomes.get(str(destination), outcomes.get(protocol, ANSWERED))


class _Probe(NamedTuple):
    protocol: str
    destination: IPAddress
    port: int
    source_port_or_echo_id: int
    socket: Any = nullcontext()

    async def send(self, padding: int) -> ProbeOutcome:
        status = _probe_outcome("padded icmp" if padding else self.protocol, self.destination)
        if not status:
            await trio.sleep_forever()
        await trio.sleep(rtt_s := read("rtt_s"))
        mss = read("mss") if (self.protocol, status) == ("tcp", ANSWERED) else 0
        return ProbeOutcome(status, rtt_s, mss, self.five_tuple())

    async def close_and_detect_stall(self, outcome: ProbeOutcome) -> ProbeOutcome:
        return outcome

    def five_tuple(self) -> Any:
        return None if self.protocol == "icmp" else (b"", b"", 0, self.source_port_or_echo_id, self.port)

    def bypass_load_balancer(self, _device: str) -> None:
        """Do nothing: no load balancer sees the probes."""


def _open_probes(protocol: str, destination: IPAddress, port: int, *_args: Any, **_kwargs: Any) -> list[_Probe]:
    return [_Probe(protocol, destination, port, 40_000 + number) for number in range(PROBES)]


def _open_packet_counter(probe: Any, devices: Mapping[Any, str]) -> Any:
    """Count all probes at each interface, and the replies if there are any, unless `captured` has other counts."""
    counts = PROBES, PROBES * (_probe_outcome(probe.protocol, probe.destination) in ANSWERS)
    captured = {**{kind: counts for kind in HopKind if kind is not HopKind.PROXY}, **read("captured")}
    points = [point for point in devices if point.kind in captured]
    points = [point for point in points if point.kind is not HopKind.TUNNEL or point.name == TUNNEL]
    return SimpleNamespace(
        counts_per_hop=lambda host: [
            HopPacketCounts(host, point, *captured.get(point.name, captured[point.kind])) for point in points
        ],
        close=lambda: None,
        **{"probe_outcomes": {}, "other_reply_source": None, "reply_source_port": 0, **read("replies")},
    )


def _open_burst_sender(targets: Sequence[IPAddress], mtu: int, *_args: Any) -> Any:
    async def measure() -> dict[IPAddress, ProbeBurstResult]:
        return dict.fromkeys(targets, replace(GOOD_BURST, **read("ping_burst", mtu)))

    return SimpleNamespace(measure=measure, close=lambda: None)


def _open_npc_client(path: Path) -> Any:
    def request_json(*request: str, **_kwargs: Any) -> Any:
        if (response := read("npc_responses").get(request[-1])) is None:
            raise NotRunning(f"nothing answers at {path}")
        return response

    return SimpleNamespace(request_json=request_json, server_pid=lambda: 9)


def _run_in_container(_descriptor: int, job: Callable[..., Any], *args: Any) -> Any:
    container = _current.get().container
    assert container is not None
    token = _current.set(container)
    try:
        return job(*args)
    finally:
        _current.reset(token)


async def _run_in_container_async(descriptor: int, job: Callable[..., Any]) -> Any:
    return _run_in_container(descriptor, job, None)


async def _run_without_thread(job: Callable[..., Any], *args: Any, **_options: Any) -> Any:
    """Run a blocking job at once. The mock clock would expire every timeout while a thread runs."""
    await trio.lowlevel.checkpoint()
    return job(*args)


async def _wait_for_runtime() -> tuple[()]:
    if delay_s := read("runtime_delay_s"):
        await trio.sleep(delay_s)
    return ()


async def _read_cluster_services(select: Callable[..., Any]) -> Any:
    return select(read("kube_services"))


async def _read_packet_counters(_table: object) -> dict[str, int]:
    return {}


async def _send_request(
    _socket: None, address: IPAddress, port: int, page: Page, *, uses_tls: bool, **_headers: Any
) -> HttpResponse:
    """Return the response of a server. The response may be a function of the request."""
    if uses_tls and port == 80:
        return HttpResponse(error="wrong version number")
    refused = HttpResponse(error="connection refused", is_connected=False)
    response = read("http_responses").get(f"{address}:{port}", refused)
    return response(page) if callable(response) else response


COLLECTORS: Mapping[str, Any] = {
    "Client": _open_npc_client,
    "PingBurstSender": _open_burst_sender,
    "ProbePacketCounter": _open_packet_counter,
    "arp_scan": {},
    "capture_spoofed_sources": [],
    "count_ping_replies_per_flow": [PINGS_PER_FLOW] * 23,
    "device_mtus": {"eth0": 1500, VETH: MTU},
    "dnat_target": None,
    "find_conntrack_entry": None,
    "find_device_name": "veth7",
    "find_process": None,
    "find_resolver_files": lambda *_: resolver(_current.get().host.bridge_ip),
    "find_route": _find_route,
    "find_outgoing_route": lambda destination, _protocol, _port: _find_route(destination),
    "find_route_of_flow": lambda destination, _protocol, _port: _find_route(destination),
    "find_routes": lambda addresses: {address: _find_route(address) for address in addresses},
    "has_accepted_connection": False,
    "read_dns_denied_ips": (),
    "has_policy_admission_table": lambda: bool(read("npc_responses")),
    "host_nftables": lambda: SimpleNamespace(sum_rule_packet_counters=partial(read, "source_guard_drop_count")),
    "is_neighbour_unresolved": False,
    "is_on_lan": lambda address: address in LAN,
    "is_query_ignored": False,
    "is_tcp_fallback_blocked": False,
    "list_uplinks": ["eth0"],
    "local_underlay_macs": (),
    "may_masquerade": False,
    "namespace": nullcontext,
    "nic_macs": (),
    "open_http_socket": None,
    "open_probe_at_port": _Probe,
    "open_probes": _open_probes,
    "path_mtu": MTU,
    "poll_queues": lambda listeners: listeners,
    "probe_large_segments": SegmentTest.PASSED,
    "query_nameserver": _query_nameserver,
    api_reader.read_cluster_services.__name__: _read_cluster_services,
    "read_counters": Counter(),
    "read_disk_facts": None,
    "read_forwarded_packet_count": 0,
    "read_host_addresses": lambda: [ip_interface(f"{_current.get().host.underlay_ip}/24")],
    "read_host_bridges": HostBridges(),
    "read_host_netns_facts": _read_host_netns_facts,
    "read_interface_state": _read_interface_state,
    "read_links_by_container": {},
    "read_listeners": (listener(),),
    "read_netns_facts_for_destination": _read_netns_facts,
    "read_packet_counters": _read_packet_counters,
    "read_process_facts": facts.ProcessFacts(7, "S", 20, 1024),
    "read_reverse_path_drop_count": 0,
    "read_ruleset": FirewallRuleset(),
    "read_snat_source": None,
    "read_tc_and_xfrm_state": facts.TcAndXfrmState(),
    "read_waiting_connections": [],
    "resolve_gateway_macs": None,
    "run_command": "",
    "run_in_netns": _run_in_container,
    "run_in_netns_async": _run_in_container_async,
    "run_on_new_thread": lambda job: job(),
    "setns_and_run": _run_in_container,
    "send_request": _send_request,
}
"""The functions that do I/O. Each is replaced in all modules of the diagnosis that have its name."""
DEFAULT_READINGS: Mapping[str, Any] = {
    **COLLECTORS,
    # The parts of composite readings. A mapping has the fields that differ from a healthy value.
    "attachment_network": None,
    "bridge_port": {},
    "captured": {},
    "dns_records": {},
    "forwarding_entries": {},
    "host_netns": {},
    "kube_services": [],
    "http_responses": {},
    "mss": MTU - 52,
    "netns": {},
    "npc_responses": {},
    "ping_burst": {},
    "probe_outcomes": {},
    "replies": {},
    "routes": {},
    "rtt_s": 0.001,
    "source_guard_drop_count": 0,
    "veth": {},
    # What the router supplies.
    "are_admitted": True,
    "attached_at_by_mac": {},
    "component": Component(name="none"),
    "edit_report": lambda _report: None,
    "flows": (),
    "foreign_interfaces": (),
    "further_interfaces": (),
    "inspect": _inspect_container,
    "is_in_pod": False,
    "last_unanswered_query": None,
    "runtime_containers": (),
    "runtime_delay_s": 0.0,
    "runtime_failures": (),
    "runtime_quotes": (),
    "next_hop": _find_next_hop,
    "options": (),
    "report_rows": {},
    "rpc_responses": {},
    "stall_s": 0.0,
    "store": None,
    "unready_containers": {},
}


# -- the routers ------------------------------------------------------------------------------------------------------


def _build_report() -> Report:
    host, remote, *_ = _current.get()
    built: Any = report(BGP=[], **read("report_rows"))
    router = built["Router"]
    router.update(Name=host.peer, NickName=host.name, Connections=router["Connections"][1:])
    router["Connections"][0].update(Address=f"{remote.underlay_ip}:6783", Name=remote.peer, NickName=remote.name)
    built["Links"][0].update(Peer=remote.peer, NickName=remote.name, Address=remote.underlay_ip)
    built["Bridge"]["Addresses"] = [f"{host.bridge_ip}/12"]
    built["IPAM"]["Owners"][0]["Reachable"] = True
    built["Endpoints"], built["DNS"]["Entries"] = [], []
    for owner in (remote, host):
        row = {"Peer": owner.peer, "NickName": owner.name, "Local": owner is host, "Labels": {}}
        for container, interface, mac, address in (
            (EXPOSE, "weave", owner.peer, owner.bridge_ip),
            (owner.container, "ethwe", owner.container_mac, owner.container_ip),
        ):
            built["Endpoints"].append(
                {**row, "ContainerID": container, "Interface": interface, "MAC": mac, "Addresses": [f"{address}/12"]}
            )
        record = {"Origin": owner.peer, "ContainerID": owner.container, "Address": owner.container_ip}
        built["DNS"]["Entries"].append({**record, "Hostname": f"{owner.container}.weave.local.", "Reachable": True})
    read("edit_report", built)
    return built


@cache
def _parse_options(options: tuple[str, ...], is_in_pod: bool) -> Any:
    return parse_settings(list(options), {"KUBERNETES_SERVICE_HOST": "127.0.0.1"} if is_in_pod else {})


class _Router:
    """The diagnosis of one host, and the mesh as that diagnosis sees it."""

    inter_cluster_mesh = None

    joined_cluster_peers = ()

    def __init__(self, place: Place, routers: Mapping[str, _Router]) -> None:
        self.place, self._routers, self.core = place, routers, self
        _current.set(place)
        self._report = _build_report()
        host = place.host
        address = ip_interface(f"{host.container_ip}/12")
        attachment = ContainerAttachment(host.container, "ethwe", host.container_mac, (address,), MTU, NETNS)
        attachment = replace(attachment, network=read("attachment_network"))
        datapath = SimpleNamespace(
            next_hop=partial(_read_async, "next_hop"),
            inspect=partial(_read_async, "inspect"),
            are_admitted=partial(read, "are_admitted"),
            host_veth_name_and_mac=lambda *_: (VETH, ""),
            repairs=SimpleNamespace(recent_repairs=lambda _now: ()),
            reconcile=trio.lowlevel.checkpoint,
        )
        dependencies: Any = {
            "mesh": self,
            "linked": self,
            "datapath": datapath,
            "containers": SimpleNamespace(
                attachments=lambda: [
                    attachment,
                    *(replace(attachment, interface=name) for name in read("further_interfaces")),
                ],
                selector_keys=(),
                attached_at_by_mac=read("attached_at_by_mac"),
            ),
            "report": lambda: self._report,
            "is_gateway": lambda: True,
            "last_answered_name": str,
            "last_unanswered_query": partial(read, "last_unanswered_query"),
            "flows": lambda query: _run_without_thread(lambda: [*filter(query.matches, read("flows"))]),
            "secondary_interfaces": tuple,
            "components": ComponentRegistry([read("component")]),
            "inventory": inventory_of(*read("runtime_containers")),
            "foreign_interfaces": partial(read, "foreign_interfaces"),
            "probe_log": ProbeLog(),
            "store": read("store") or MemoryStore(),
        }
        dependencies["inventory"].set_unready_containers("docker", read("unready_containers"))
        dependencies["inventory"].failure_sources.subscribe(partial(_read_async, "runtime_failures"))
        dependencies["inventory"].quote_sources.subscribe(partial(_read_async, "runtime_quotes"))
        dependencies["inventory"].container_sources.subscribe(_wait_for_runtime)
        settings = _parse_options(read("options"), read("is_in_pod"))
        self.diagnosis = DiagnosisService(Dependencies(settings=settings, **dependencies))

    async def run(self) -> None:
        _current.set(self.place)
        await self.diagnosis.run()

    def peers(self) -> Iterable[Any]:
        for row in self._report["Router"]["Peers"]:
            yield SimpleNamespace(
                name=row["Name"],
                nickname=row["NickName"],
                reachable=row["Reachable"],
                is_self=row["Name"] == self.place.host.peer,
                version=row["Release"],
            )

    def is_reachable(self, name: str) -> bool:
        return any(peer.name == name and peer.reachable for peer in self.peers())

    def send(self, peer: str, kind: str, payload: bytes) -> None:
        """Deliver a message. The receiver's `rpc_responses` replace its handlers: a body, a function, or None."""
        if peer not in self._routers:  # only the report has this peer
            return
        receiver, body = self._routers[peer], unpack(payload, max_bytes=MAX_BYTES)
        responses, operation = receiver.place.readings["rpc_responses"], body.get("o", kind)
        if "q" not in body or operation not in responses:
            receiver.diagnosis.rpc_channels[kind].receive_message(self.place.host.peer, payload)
        elif callable(responses[operation]):
            responses[operation](receiver, kind, self.place.host.peer, payload)
        elif responses[operation] is not None:
            receiver.send(self.place.host.peer, kind, pack({**responses[operation], "a": body["q"]}))


@cache
def _find_collectors() -> list[tuple[Any, str]]:
    modules = [module for name, module in sys.modules.items() if name.startswith("weave.diagnosis.")]
    return [(module, name) for module in modules for name in COLLECTORS if name in vars(module)]


def _refuse_io(*_args: object, **_kwargs: object) -> None:
    raise AssertionError("a collector opens a socket or runs a program; add the collector to COLLECTORS")


def _replace_in_simulation(patch: pytest.MonkeyPatch, owner: object, name: str, fake: Callable[..., Any]) -> None:
    """Replace a function of a library for the simulated hosts, but not for the threads of other fixtures."""
    real = getattr(owner, name)

    def dispatch(*args: Any, **kwargs: Any) -> Any:
        return (fake if _current.get(None) else real)(*args, **kwargs)

    patch.setattr(owner, name, dispatch)


def _build_routers(changes: Sequence[Change]) -> dict[str, _Router]:
    """Return the routers by peer name. The caller continues in the place of h1."""
    readings = {name: dict(DEFAULT_READINGS) for name in PLACES}
    for change in changes:
        assert change.readings.keys() <= DEFAULT_READINGS.keys()
        for name in change.places:
            readings[name].update(change.readings)
    routers: dict[str, _Router] = {}
    for host, remote in ((H2, H1), (H1, H2)):
        container = Place(host, remote, readings[host.container])
        routers[host.peer] = _Router(Place(host, remote, readings[host.name], container), routers)
    return routers


async def _stall(clock: MockClock) -> None:
    """Let time pass in which no task runs, as on a host without a free CPU."""
    await trio.sleep(0.05)
    clock.jump(read("stall_s"))


async def _ask_h1(request: Callable[[DiagnosisService], Any], changes: Sequence[Change], clock: MockClock) -> Any:
    with pytest.MonkeyPatch.context() as patch:
        for module, name in _find_collectors():
            patch.setattr(module, name, partial(read, name))
        _replace_in_simulation(patch, trio.to_thread, "run_sync", _run_without_thread)
        _replace_in_simulation(patch, socket.socket, "__init__", _refuse_io)
        _replace_in_simulation(patch, subprocess.Popen, "__init__", _refuse_io)
        routers = _build_routers(changes)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_stall, clock)
            for router in routers.values():
                nursery.start_soon(router.run)
            response = await request(routers[ME].diagnosis)
            nursery.cancel_scope.cancel()
    rejections = [reason for router in routers.values() for reason in router.diagnosis.rpc_rejection_counts()]
    assert not any(reason.startswith("failed") for reason in rejections), "a request handler has raised an exception"
    return response


def _run(operation: str, command: str, changes: Sequence[Change], **options: bool) -> Any:
    args, clock = [*command.split(), None, None, None][:3], MockClock(autojump_threshold=0)
    return trio.run(_ask_h1, lambda h1: getattr(h1, operation)(*args, **options), changes, clock, clock=clock)


def run_check(command: str, *changes: Change) -> CheckReport:
    """Run `weave check COMMAND` on h1, and return the report with its recording."""
    return _run("check", command, changes, record=True)


def run_request(request: Callable[[DiagnosisService], Any], *changes: Change) -> Any:
    """Call a method of the diagnosis on h1."""
    clock = MockClock(autojump_threshold=0)
    return trio.run(_ask_h1, request, changes, clock, clock=clock)


def run_evaluation(*changes: Change) -> Evaluation:
    """Run the check of a round of notifications on h1."""
    return run_request(DiagnosisService.evaluate_network, *changes)


def run_trace(command: str, *changes: Change) -> TraceReport:
    """Run `weave trace COMMAND` on h1."""
    return _run("trace", command, changes)
