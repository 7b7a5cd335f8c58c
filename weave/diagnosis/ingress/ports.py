"""Connect to the ports that this host publishes, and follow a connection that fails.

    another host --> uplink --> FORWARD --+--> bridge --> veth --> container
    this host ----------------> OUTPUT ---+

The host's own connection does not pass the chains that clients pass, so another host repeats it. That host connects
only to an IP that this host has itself, never to a NAT gateway. Probes that do not arrive prove nothing,
unless they have arrived before (`history`).

operation  message   keys
connect    request   "t": the IP of a host; "n": TCP port; "m": the source port of each probe
           response  "s": the outcome of each probe; no key if the host cannot send the probes
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from secrets import SystemRandom
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.check import HopKind
from weave.api.diagnosis.findings import Finding, Qualifier, join_cause_and_fix
from weave.api.monitoring.flows import MAX_SINCE_S, FlowQuery
from weave.api.text.formatting import abbreviate_list
from weave.controllers.rpc import Body, RpcChannel
from weave.defaults import MAX_PORT
from weave.diagnosis.facts import ListeningSocket
from weave.diagnosis.findings.hosts.host import EXTERNAL, local_underlay_ips
from weave.diagnosis.findings.paths.packets import ANSWERED, REFUSED, verdict_from_probe_outcomes
from weave.diagnosis.gather import kernel
from weave.diagnosis.gather.frames import ProbeCaptureFilter, ProbePacketCounter
from weave.diagnosis.gather.interfaces import list_uplinks
from weave.diagnosis.gather.probes import ProbeOutcome, open_probe_at_port
from weave.diagnosis.ingress.firewall import InboundPath
from weave.diagnosis.ingress.frontends import HostPort, list_visitors
from weave.diagnosis.ingress.history import PortHistory
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.observations import IngressProbe
from weave.diagnosis.paths.address_check import Flows
from weave.diagnosis.paths.capture import NatTarget, find_dnat_target
from weave.diagnosis.paths.path_check import PathChecker
from weave.diagnosis.paths.prober import send_probes
from weave.diagnosis.results import CapturePoint, HopPacketCounts
from weave.diagnosis.status import PeerLink, RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, endpoint_at, find_bridge_endpoint, named_endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.messages import decode_address
from weave.diagnosis.trace.path import TracedFlow
from weave.diagnosis.trace.tracer import Tracer
from weave.errors import EnvironmentFailure
from weave.features.flows.probes import ProbeLog, any_destination_of
from weave.model.addresses import IPAddress, join_host_port
from weave.system.concurrency import gather
from weave.wire import Plain, WireError, expect_int, expect_list, expect_str

COUNTED_PROBES = 2
"""The number of probes that follow a failed probe. They are counted at each hop, and have a longer timeout."""
SOURCE_PORTS = range(61_000, MAX_PORT)
"""The captures need the source ports in advance. These ports are above Linux's ephemeral range."""
RPC_TIMEOUT_S = 6.0
MAX_LISTED = 4
MAX_VISITORS = 32
"""The number of recorded clients for which the firewall is evaluated."""
CERTAIN_FAULTS = (codes.PUBLISHED_PORT_DEAD, codes.PUBLISHED_PORT_REDIRECTED)
"""The faults of a port that no allow list explains."""
ACCEPTED = "the port is closed on purpose (`weave check --accept`)"
NO_CLIENT = "no other host reaches the port as an external client does"
DENIED = "a policy denies the probe"

Send = Callable[[Sequence[int]], Awaitable[Sequence[str]]]


class Failure(NamedTuple):
    """The outcomes of probes that have all failed, and their counts at each hop."""

    outcomes: Sequence[str]
    hops: Sequence[HopPacketCounts]


@dataclass(frozen=True, slots=True, kw_only=True)
class PortProber:
    """Sends the probes of one check."""

    status: RouterStatus
    reader: KernelStateReader
    tracer: Tracer
    paths: PathChecker
    calls: RpcChannel
    clients: Sequence[PeerLink] | None
    """The hosts that can play an external client; None to test only this host's own connections."""
    probe_log: ProbeLog
    public_ports: Sequence[HostPort]
    """The ports that external clients must reach. A firewall before the host may close the others on purpose."""
    sites_by_port: Mapping[str, frozenset[str]]
    """The sites behind each web port of a proxy, by `HostPort.frontend`."""
    history: PortHistory
    flows: Flows

    async def probe_if_open(self, port: HostPort) -> IngressProbe:
        """Probe a port, unless its container has no socket for the port."""
        if port.container_id and port.container_port not in await self._list_open_ports(port):
            return self._result(port)
        return await self.probe(port)

    async def probe(self, port: HostPort) -> IngressProbe:
        """Connect to a port from this host, and then from another host."""
        if port.port.is_range:
            return self._untested(port, "a server may open the ports of a range on demand")
        send = partial(_send_from_host, self.probe_log, port.port.protocol, port.address, port.port.port)
        [first] = await send([0])
        translated = find_dnat_target([first.five_tuple])
        target = translated[0] if translated else port.targets[0]
        if redirect := self._find_redirect(port, translated):
            return redirect
        is_proxied = translated is None and first.status == ANSWERED and bool(port.interfaces)
        if is_proxied:  # docker-proxy accepts every connection, so repeat its connection to the container
            send = partial(_send_from_host, self.probe_log, port.port.protocol, target, port.port.target_port)
            [first] = await send([0])
        if port.port.protocol == "udp" and not first.status:
            return self._untested(port, "a UDP server need not answer the probe")

        async def resend(source_ports: Sequence[int]) -> list[str]:
            return [outcome.status for outcome in await send(source_ports)]

        if first.status != ANSWERED and (result := await self._follow(port, target, resend, is_proxied=is_proxied)):
            return result
        if self.clients is None or port.address.is_loopback or port.port.protocol == "udp":
            return self._result(port)
        if is_proxied:
            return self._untested(port, "docker-proxy forwards the port, so only its own host connects")
        return await self._probe_from_other_host(port, target)

    def _find_redirect(self, port: HostPort, translated: NatTarget | None) -> IngressProbe | None:
        """Return a fault if the host has DNATed a probe to another server than a backend of the port."""
        if translated is None:
            return None
        target, target_port = translated
        if target in port.targets or (not port.container_id and endpoint_at(self.status, target).is_on_overlay):
            return None
        host, actual = self.status.nickname, join_host_port(str(target), target_port)
        return self._result(port, codes.PUBLISHED_PORT_REDIRECTED.finding(nickname=host, target=port, actual=actual))

    async def _follow(self, port: HostPort, target: IPAddress, send: Send, *, is_proxied: bool) -> IngressProbe | None:
        """Find the hop at which this host's connections end; None if they pass now."""
        backend = self._find_backend(port, target)
        bridge = find_bridge_endpoint(self.status, self.status.host, backend)
        if is_proxied and await self._is_denied(port, target, None):
            return self._untested(port, DENIED)
        if bridge and not backend.is_local and await self._is_denied(port, target, bridge.address):
            return self._untested(port, DENIED)
        source = kernel.find_route(target).source or target
        failure = await self._count_probes(port, source, target, self._list_hops(port, target), send)
        if failure is None:
            return None
        cause = self._locate(port, target, self.status.nickname, failure)
        if bridge and backend.address == target and any(hop.probe_count for hop in failure.hops):
            path = await self.paths.probe_and_trace(bridge, backend, [port.flow], [port.flow])
            cause = next(iter(build_check_result([path]).errors), cause)
        elif port.container_id and cause.has_code(codes.CONNECTION_REFUSED):
            cause = replace(cause, evidence=await self._describe_listeners(port))
        if cause.has_code(codes.POLICY_DENIES):
            return self._untested(port, DENIED)
        # Stock Compose files also publish the ports of features that are turned off.
        open_ports = await self._list_open_ports(port) if port.container_id else set()
        is_unused = bool(open_ports) and port.container_port not in open_ports
        return self._dead(port, self.status.nickname, cause, is_unused=is_unused)

    async def _probe_from_other_host(self, port: HostPort, target: IPAddress) -> IngressProbe:
        """Probe a port as an external client. For the port of a site, compare the result with what has worked."""
        link = self._choose_client(port)
        if link is None:
            result, is_lost = await self._evaluate_without_client(port, target), False
        else:
            result, is_lost = await self._probe_from(link, port, target)
        if not self.sites_by_port.get(port.frontend) or (result.fault and result.fault.has_code(*CERTAIN_FAULTS)):
            return result
        block = await self._find_block(port, target, EXTERNAL[target.version])
        if link is not None and result == self._result(port):
            await self.history.record_reached(port.port.port, link.peer, is_open=block is None)
        record = await self.history.read(port.port.port)
        if record.is_accepted:
            return result if result.fault is None else self._untested(port, ACCEPTED)
        if link is not None and is_lost and link.peer in record.clients:
            return self._closed(port, await self._explain_closure(port, target, link, result))
        if block is not None and await self._has_lost_all_visitors(port, target):
            await self.history.record_reached(port.port.port)
            return self._closed(port, self._describe_dead(port, "the internet", block))
        return result

    async def _find_block(self, port: HostPort, target: IPAddress, client: IPAddress) -> Finding | None:
        with suppress(EnvironmentFailure):  # the check of the host reports a firewall that cannot be read
            if uplink := kernel.find_route(client).device:
                return (await self._read_inbound_path(port, target)).find_block(uplink, client)
        return None

    async def _has_lost_all_visitors(self, port: HostPort, target: IPAddress) -> bool:
        """Return whether the flows have clients from the internet, and the firewall now stops each of the latest."""
        proxy = endpoint_at(self.status, port.backends[0]).overlay_endpoint
        assert proxy is not None, "only the ports of attached containers are probed"
        query = FlowQuery(
            destination=proxy.workload or proxy.container_id, port=f"tcp/{port.port.target_port}", since_s=MAX_SINCE_S
        )
        visitors = list_visitors(self.status, await self.flows(query), proxy, target.version)[:MAX_VISITORS]
        return bool(visitors) and all(await gather(partial(self._find_block, port, target), visitors))

    async def _explain_closure(
        self, port: HostPort, target: IPAddress, link: PeerLink, result: IngressProbe
    ) -> Finding:
        """Return the fault of a port whose probes are lost, although an allow list could explain that."""
        assert link.remote_ip is not None
        if result.fault is not None and result.fault.has_code(codes.PUBLISHED_PORT_FILTERED):
            return replace(result.fault, remedy="open the port in the provider's firewall or the security group")
        if block := await self._find_block(port, target, link.remote_ip):
            return self._describe_dead(port, link.nickname, block)
        dead = codes.PUBLISHED_PORT_DEAD.finding(target=f"{port} on {self.status.nickname}", client=link.nickname)
        return dead if result.fault is None else dead.with_evidence(result.fault)

    def _closed(self, port: HostPort, fault: Finding) -> IngressProbe:
        accept = f"if you have closed it on purpose, run `weave check --accept {self.status.nickname}:{port.port.port}`"
        cause = f"{fault.cause}; clients have reached that port before"
        remedy = "; ".join(filter(None, (join_cause_and_fix("", fault.remedy, fault.fix_command), accept)))
        fault = replace(fault, cause=cause, remedy=remedy, fix_command="")
        return self._result(port, fault.qualified(Qualifier.WORKED_BEFORE))

    async def _probe_from(self, link: PeerLink, port: HostPort, target: IPAddress) -> tuple[IngressProbe, bool]:
        """Return the result of another host's probes, and whether the captures have confirmed their loss."""
        assert link.remote_ip is not None
        send = partial(self._send_from_peer, link, port)
        source_port = SystemRandom().choice(SOURCE_PORTS)
        outcomes = await send([source_port])
        connection = (link.remote_ip.packed, port.address.packed, kernel.PROTOCOLS["tcp"], source_port, port.port.port)
        if redirect := self._find_redirect(port, find_dnat_target([connection])):
            return redirect, False
        if ANSWERED in outcomes:
            return self._result(port), False
        if await self._is_denied(port, target, link.remote_ip):
            return self._untested(port, DENIED), False
        uplink = kernel.find_route(link.remote_ip).device
        hops = {CapturePoint(HopKind.OTHER, uplink): uplink, **self._list_hops(port, target)}
        failure = await self._count_probes(port, link.remote_ip, port.address, hops, send)
        if failure is None:
            return self._result(port), False
        if not (failure.outcomes and failure.hops):
            return await self._evaluate_without_client(port, target), False
        if not failure.hops[0].probe_count:
            result = await self._evaluate_without_client(port, target)
            return result if result.fault else self._filtered(port, link.nickname), True
        return await self._explain_inbound_failure(port, target, link.nickname, uplink, failure), True

    async def _explain_inbound_failure(
        self, port: HostPort, target: IPAddress, client: str, uplink: str, failure: Failure
    ) -> IngressProbe:
        cause = self._locate(port, target, client, failure)
        is_filtered = all(hop.probe_count and hop.reply_count for hop in failure.hops)  # by the other host
        if not any(hop.probe_count for hop in failure.hops[1:]):
            path = await self._read_inbound_path(port, target)
            if block := path.find_block(uplink):
                if path.is_open_on_any(list_uplinks()):
                    return self._untested(port, "the firewall reserves the port for another interface")
                return self._dead(port, client, replace(block, evidence=cause.cause))
            is_filtered = path.may_filter_clients(uplink)
        if is_filtered:
            remedy = f"a firewall may accept other clients than {client}; test from such a client"
            cause = replace(cause, remedy=remedy, fix_command="")
            return self._result(port, codes.PROBES_NOT_ALLOWED.finding(target=port).with_root_cause(cause))
        return self._dead(port, client, cause)

    async def _evaluate_without_client(self, port: HostPort, target: IPAddress) -> IngressProbe:
        """Warn of a setting that closes the port on all interfaces."""
        with suppress(EnvironmentFailure):  # the check of the host reports a firewall that cannot be read
            path, uplinks = await self._read_inbound_path(port, target), list_uplinks()
            if uplinks and not path.is_open_on_any(uplinks) and (block := path.find_block(uplinks[0])):
                return self._result(port, block.qualified(Qualifier.UNCONFIRMED))
        return self._untested(port, NO_CLIENT)

    async def _read_inbound_path(self, port: HostPort, target: IPAddress) -> InboundPath:
        bridge = next(iter(self._list_hops(port, target).values()))
        host = await trio.to_thread.run_sync(kernel.read_host_netns_facts, bridge, None, None, EXTERNAL[4])
        return InboundPath(host, port, target, bridge)

    def _choose_client(self, port: HostPort) -> PeerLink | None:
        """Choose a host that knows this host by the port's IP. A backend's host would receive its own packets."""
        own_ips = local_underlay_ips(self.status)
        excluded = {endpoint_at(self.status, backend).host.peer for backend in port.backends}
        links = (link for link in self.clients or () if link.remote_ip and link.peer not in excluded)
        return next((link for link in links if own_ips.get(link.peer) == port.address), None)

    async def _send_from_peer(self, link: PeerLink, port: HostPort, source_ports: Sequence[int]) -> list[str]:
        request: Mapping[str, Plain] = {
            "o": "connect",
            "t": port.address.packed,
            "n": port.port.port,
            "m": [*source_ports],
        }
        with trio.move_on_after(RPC_TIMEOUT_S), suppress(WireError):  # the port is reported as not tested
            response = await self.calls.call(link.host.peer, request)
            outcomes = expect_list(response.get("s"), "outcomes", size=len(source_ports))
            return [expect_str(outcome, "an outcome") for outcome in outcomes]
        return []

    async def _count_probes(
        self, port: HostPort, source: IPAddress, destination: IPAddress, hops: Mapping[CapturePoint, str], send: Send
    ) -> Failure | None:
        source_ports = tuple(SystemRandom().sample(SOURCE_PORTS, COUNTED_PROBES))
        probes = ProbeCaptureFilter(port.port.protocol, source, destination, source_ports)
        with closing(ProbePacketCounter(probes, hops)) as counter:
            outcomes = await send(source_ports)
            return None if ANSWERED in outcomes else Failure(outcomes, counter.counts_per_hop(self.status.nickname))

    def _find_backend(self, port: HostPort, target: IPAddress) -> TraceEndpoint:
        if not port.container_id:
            return named_endpoint_at(self.status, target)
        return endpoint_at(self.status, target if target in port.backends else port.backends[0], port.owner)

    def _list_hops(self, port: HostPort, target: IPAddress) -> dict[CapturePoint, str]:
        """Return the bridge of a DNAT target, and its veth if that veth is certain to get all probes."""
        for interface in port.interfaces:
            if target in interface.addresses:
                return {
                    CapturePoint(HopKind.OTHER, interface.bridge): interface.bridge,
                    CapturePoint(HopKind.VETH, port.owner): kernel.find_device_name(interface.port_ifindex),
                }
        hops, backend = {CapturePoint(HopKind.BRIDGE): self.status.bridge.name}, self._find_backend(port, target)
        if backend.is_local and (port.container_id or len(port.backends) == 1):
            hops |= self.reader.bridge_port_by_capture_point(backend)
        return hops

    def _locate(self, port: HostPort, target: IPAddress, client: str, failure: Failure) -> Finding:
        outcomes, hops = failure
        if hops and hops[0].probe_count and not hops[-1].probe_count:  # a reset is not from the container
            outcomes = ["connection refused" if outcome == REFUSED else outcome for outcome in outcomes]
        names = client, self._find_backend(port, target).display_name
        return verdict_from_probe_outcomes(
            port.flow, names, outcomes, None, hops, self.status.nickname, expects_server=True
        )

    async def _is_denied(self, port: HostPort, target: IPAddress, client: IPAddress | None) -> bool:
        """Return whether policy denies a client. None is the unknown client behind docker-proxy."""
        if port.container_id or client is None:
            steps: Sequence[Finding] = await self.tracer.npc_client.trace_local_connection(
                client or EXTERNAL[target.version], target, port.flow, "", is_unknown=client is None
            )
        else:
            flow = replace(port.flow, is_return_path=True, all_probes_succeeded=True)
            backend, src = self._find_backend(port, target), endpoint_at(self.status, client)
            steps = (await self.tracer.trace_direction(self.status, backend, src, flow)).steps
        if unknown := [step for step in steps if step.has_code(codes.NPC_TIMED_OUT, codes.ROUTER_UNRESPONSIVE)]:
            raise EnvironmentFailure(unknown[0].cause)
        return any(step.has_code(codes.POLICY_DENIES) for step in steps)

    async def _read_listeners(self, port: HostPort) -> Sequence[ListeningSocket]:
        container, job = endpoint_at(self.status, port.backends[0]), partial(kernel.read_listeners, polls_queues=False)
        return await self.reader.run_in_endpoint_netns(container, job)

    async def _list_open_ports(self, port: HostPort) -> set[tuple[str, int]]:
        """Return those published ports of the port's container that have a socket."""
        return {(own.protocol, own.port) for own in await self._read_listeners(port)}.intersection(port.container_ports)

    async def _describe_listeners(self, port: HostPort) -> str:
        sockets = {
            join_host_port(str(listener.address), listener.port)
            for listener in await self._read_listeners(port)
            if listener.protocol == port.port.protocol
            and (listener.is_non_loopback_server or listener.port == port.port.target_port)
        }
        return f"{port.owner} listens on {abbreviate_list(sorted(sockets), MAX_LISTED) if sockets else 'no port'}"

    def _dead(self, port: HostPort, client: str, cause: Finding, *, is_unused: bool = False) -> IngressProbe:
        return self._result(port, self._describe_dead(port, client, cause).qualified_if(is_unused, Qualifier.UNUSED))

    def _describe_dead(self, port: HostPort, client: str, cause: Finding) -> Finding:
        dead = codes.PUBLISHED_PORT_DEAD.finding(cause.host, target=f"{port} on {self.status.nickname}", client=client)
        return dead.with_root_cause(cause)

    def _filtered(self, port: HostPort, client: str) -> IngressProbe:
        if port not in self.public_ports:
            return self._untested(port, "a firewall before the host drops the connections of another host")
        return self._result(
            port, codes.PUBLISHED_PORT_FILTERED.finding(client=client, target=port, nickname=self.status.nickname)
        )

    def _untested(self, port: HostPort, reason: str) -> IngressProbe:
        return replace(self._result(port), untested_reason=reason)

    def _result(self, port: HostPort, fault: Finding | None = None) -> IngressProbe:
        sites = self.sites_by_port.get(port.frontend, frozenset())
        return IngressProbe(self.status.host, str(port), fault=fault and replace(fault, sites=sites))


async def handle_connect_request(status: RouterStatus, probe_log: ProbeLog, request: Body) -> Mapping[str, Plain]:
    """Connect to a port of another host for that host's router."""
    address, port = decode_address(request.get("t")), expect_int(request.get("n"), "a port", 1, MAX_PORT)
    rows = expect_list(request.get("m"), "source ports", max_len=COUNTED_PROBES)
    source_ports = [expect_int(row, "a port", high=MAX_PORT) for row in rows]
    if any(link.remote_ip == address for link in status.links):
        with suppress(OSError):  # the caller reports the port as not tested
            outcomes = await _send_from_host(probe_log, "tcp", address, port, source_ports)
            return {"s": [outcome.status for outcome in outcomes]}
    return {}


async def _send_from_host(
    probe_log: ProbeLog, protocol: str, address: IPAddress, port: int, source_ports: Sequence[int]
) -> list[ProbeOutcome]:
    with ExitStack() as stack:
        probes = []
        for source_port in source_ports:
            probes.append(open_probe_at_port(protocol, address, port, source_port))
            stack.enter_context(probes[-1].socket)
        flow = TracedFlow(protocol, port, uses_long_timeout=len(probes) > 1)
        return await send_probes(probes, 0, flow, probe_log, logged_as=any_destination_of(None), detects_proxy=False)
