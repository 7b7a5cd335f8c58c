"""Send probes from a local endpoint or from the LAN interface, and count them along the path on both hosts."""

from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.check import PACKETS, HopKind
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.controllers.component import ComponentRegistry
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.rpc import RpcChannel
from weave.diagnosis.categories import QUALITY
from weave.diagnosis.facts import ProbeBurstResult
from weave.diagnosis.findings.hosts.host import EXTERNAL, hosts_by_underlay_ip
from weave.diagnosis.findings.hosts.underlay import add_gateway_fault
from weave.diagnosis.findings.paths.packets import (
    ANSWERED,
    ANSWERS,
    REFUSED,
    SIZE,
    egress_ip_findings,
    explain_lan_probe_loss,
    explain_loss_by_snat,
    explain_partial_external_failure,
    third_party_dnat_finding,
    verdict_from_probe_outcomes,
)
from weave.diagnosis.findings.paths.quality import dead_flow_findings, path_quality_findings
from weave.diagnosis.gather import kernel, traffic
from weave.diagnosis.gather.bursts import HEADERS, PingBurstSender
from weave.diagnosis.gather.frames import ProbeCaptureFilter, ProbePacketCounter
from weave.diagnosis.gather.probes import (
    PINGS_PER_FLOW,
    SMALL_SEGMENT_BYTES,
    ConnectivityProbe,
    ProbeOutcome,
    SegmentTest,
    count_ping_replies_per_flow,
    open_probes,
    probe_large_segments,
)
from weave.diagnosis.gather.underlay import resolve_gateway_macs
from weave.diagnosis.paths.capture import (
    CaptureClient,
    CaptureServer,
    NatTarget,
    find_dnat_target,
    omit_idle_tunnel_hops,
)
from weave.diagnosis.results import HTTP_PROXY_PORT, CapturePoint, HopPacketCounts, ProbeResult
from weave.diagnosis.status import RouterStatus, parse_endpoint
from weave.diagnosis.trace.endpoints import (
    EndpointKind,
    TraceEndpoint,
    egress_ip_of,
    endpoint_at,
    find_bridge_endpoint,
    is_external,
    is_group_address,
    is_hairpin,
    underlay_ip_of,
)
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.path import TracedFlow
from weave.errors import EnvironmentFailure
from weave.features.flows.probes import Probe, ProbeLog, any_destination_of
from weave.model.addresses import IPAddress, ip_network, is_address
from weave.model.containers.labels import pod_key_of
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.hooks import HTTP_PROXY
from weave.nft.marks import LAN_PROBE
from weave.system.concurrency import gather
from weave.system.readings import run_command

TIMEOUT_S = 1.5
"""The timeout for the reply to a probe. It allows for one retransmitted SYN, as a client program does."""
LONG_TIMEOUT_S = 3.5
"""The timeout for a TCP probe in a repeated check. It allows for a second retransmitted SYN, or for a long RTT."""
PING_TIMEOUT_S = 0.2
"""The timeout for a ping on a path that has just answered TCP within `PROMPT_RTT_S`. Policy often denies ICMP."""
PROMPT_RTT_S = PING_TIMEOUT_S / 4
MAX_PROMPT_PATHS = 64
HEADERS_BYTES = 60
"""The size of an IPv6 header and a TCP header."""
TCP_OVERHEAD = {4: 52, 6: 72}
"""The size of the IP header and of a TCP header with timestamps, by IP version."""
SMALLEST_PATH_MTU = 1200
"""A packet size that passes every tunnel in practice (RFC 9000, 14). Only an ICMP filter drops such pings."""
FRAGMENT_ATTEMPTS = 2
"""The first fragmented pings may only teach an endpoint the path MTU."""
MAX_PING_PADDING = 65507


class ProbeOutcomesAndHops(NamedTuple):
    """What both hosts observed of one set of probes."""

    outcomes: list[ProbeOutcome]
    hops: list[HopPacketCounts]
    destination_veth_mtu: int
    """The MTU of the destination's veth; 0 if unknown."""
    remote_dnat_target: NatTarget | None
    other_reply_source: IPAddress | None
    other_reply_port: int
    """The source port of UDP replies that did not come from the probed port; 0 if there were none."""


class ContainerProber:
    """Sends probes from local containers, for the local API and for other routers."""

    def __init__(
        self,
        peers: MultiClusterMeshView,
        calls: RpcChannel,
        reader: KernelStateReader,
        captures: CaptureServer,
        components: ComponentRegistry,
        probe_log: ProbeLog,
    ) -> None:
        self._probe_log = probe_log
        self._components = components
        self._remote_captures = CaptureClient(peers, calls, captures)
        self._reader = reader
        self._capture_server = captures
        self._prompt_paths = deque[tuple[IPAddress, IPAddress, float]](maxlen=MAX_PROMPT_PATHS)
        """The source and the destination of the latest TCP probes that were all answered promptly, and the time."""

    async def probe(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> tuple[ProbeResult, list[Finding]]:
        """Send probes from a local endpoint. If they are answered, also test large packets and the path's quality."""
        source = src.address if is_address(src.user_argument) and dst.is_on_overlay else None
        if dst.kind is EndpointKind.EXTERNAL:  # the address may be in a joined cluster
            located = self._components.find_endpoint(dst.address)
            dst = replace(dst, overlay_endpoint=None if located is None else parse_endpoint(located))
        hop_devices, watched = await self._choose_capture_points(status, src, dst, flow)

        is_beyond_host = dst.kind is EndpointKind.EXTERNAL and kernel.find_route(dst.address).device != "lo"

        async def send(padding: int = 0) -> ProbeOutcomesAndHops:
            job = partial(
                open_probes, flow.probe_protocol, dst.address, flow.port, source, is_load_balanced=dst.is_load_balanced
            )
            attempts = await self._reader.run_in_endpoint_netns(src, job)
            return await self._send_and_capture_probes(
                attempts,
                flow,
                src,
                watched,
                hop_devices,
                padding=padding,
                detects_proxy=is_beyond_host,
                logged_as=_logged_destination(src, dst),
            )

        reverse_path_drops = kernel.read_reverse_path_drop_count() if not dst.is_on_overlay else 0
        sent = await send()
        names = src.display_name, dst.display_name
        last_host = src.host if dst.virtual_server else dst.host
        result = _summarise_probes(
            flow, names, sent.outcomes, sent.hops, last_host.nickname, hairpin=is_hairpin(status, src, dst)
        )
        if dst.kind is EndpointKind.EXTERNAL:
            if pods := _find_pod_targets(status, sent.outcomes):  # the caller checks the paths to the pods
                return replace(result, pod_targets=pods), []
            result = replace(result, verdict=_reassess_external_verdict(result.verdict, sent.outcomes))
        if result.answered_count and not dst.is_service and not result.is_answered_by_http_proxy:
            dnat = await self._detect_third_party_dnat(status, src, dst, flow, sent)
            if dnat is not None:  # a target that accepts the connections may be a working proxy
                is_failing = result.has_failed and flow.is_explicit_port
                failure = replace(dnat, evidence=result.verdict.cause).qualified(Qualifier.BLOCKS_PATH)
                result = replace(result, verdict=failure if is_failing else dnat)
        if not result.answered_count and not dst.is_service:
            verdict = await self._explain_loss(status, src, dst, result, sent, reverse_path_drops)
            # With an egress IP, the probes use the gateway of its owner.
            result = replace(result, verdict=verdict if watched else await _check_gateway(verdict, dst.address))
        egress: list[Finding] = []
        if watched is not None and not dst.is_on_overlay and not dst.address.is_link_local:
            entry = _find_conntrack_entry(sent.outcomes)
            if entry is None or entry.server_address == dst.address:  # kube-proxy may DNAT the probes to a pod
                egress = egress_ip_findings(
                    result, src, watched.address, watched.host.nickname, entry.snat_address if entry else None
                )
        if flow.protocol == "icmp" and result.verdict.has_code(codes.PROBES_LOST_IN_TUNNEL):  # the pings are one flow
            return result, await self._find_dead_flows(src, dst, source)
        is_ping = flow.protocol == "icmp" and flow.is_explicit_port and result.answered_count
        if not (is_ping or (flow.protocol == "tcp" and not dst.is_service and result.is_answered)):
            return result, egress
        mtus = kernel.device_mtus()  # a container may be attached with a smaller MTU
        overlay_mtus = (status.bridge.mtu, sent.destination_veth_mtu, *map(mtus.get, hop_devices.values()))
        mtu = await self._find_mtu_outside_overlay(src, dst, flow) or min(filter(None, overlay_mtus))
        if is_ping:
            findings = await self._measure_path_quality(src, dst, source, mtu, send)
            if not findings and dst.is_on_overlay and mtu == status.bridge.mtu:
                findings = await self._probe_fragments(src, dst, flow, source, mtu)
            return result, [*egress, *findings]
        mss = min(outcome.mss for outcome in sent.outcomes)
        return result, [*egress, *await self._probe_full_size_segments(src, dst, flow, source, mss=mss, mtu=mtu)]

    async def _find_mtu_outside_overlay(self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> int | None:
        """Return the MTU of the interface by which a flow leaves its sender; None if it uses the weave interface."""
        if dst.is_on_overlay or src.overlay_endpoint is None:
            return None
        route = await self._reader.run_in_endpoint_netns(
            src, partial(kernel.find_route_of_flow, dst.address, flow.protocol, flow.port)
        )
        if route is None or route.device in ("lo", src.overlay_endpoint.interface):
            return None
        return (await self._reader.run_in_endpoint_netns(src, kernel.device_mtus)).get(route.device)

    async def _choose_capture_points(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> tuple[dict[CapturePoint, str], TraceEndpoint | None]:
        """Return the local interfaces at which probes are counted, and the endpoint whose host also counts them."""
        if dst.is_on_overlay and not dst.is_local:
            return self._capture_server.devices_by_capture_point(src, is_first=True), dst
        hop_devices = self._reader.bridge_port_by_capture_point(src)
        if not dst.is_service:  # a service's backends are probed one by one
            hop_devices[HTTP_PROXY_PORT] = HTTP_PROXY
        if dst.is_local:
            return hop_devices | self._reader.bridge_port_by_capture_point(dst), None
        if dst.virtual_server is not None and not is_hairpin(status, src, dst):
            # A backend's own probes may not leave its network namespace.
            return {} if src.address in dst.virtual_server.backends else hop_devices, None
        route = await self._reader.run_in_endpoint_netns(
            src, partial(kernel.find_route_of_flow, dst.address, flow.protocol, flow.port)
        )
        if route is None:  # the SNAT in the container changes the source ports, by which captures recognise probes
            return {}, None
        if src.overlay_endpoint is not None and route.device not in ("", src.overlay_endpoint.interface):
            foreign = self._reader.find_foreign_interface(src, dst, route)
            veth = CapturePoint(HopKind.VETH, src.display_name)
            return {} if foreign is None else {veth: kernel.find_device_name(foreign.port_ifindex)}, None
        is_host = dst.address in hosts_by_underlay_ip(status)  # hosts are exempt from egress rules
        uses_egress_rules = is_external(status, dst) and not is_host and not dst.is_service
        return hop_devices, _egress_ip_owner(status, src) if uses_egress_rules else None

    async def _explain_loss(
        self,
        status: RouterStatus,
        src: TraceEndpoint,
        dst: TraceEndpoint,
        probes: ProbeResult,
        sent: ProbeOutcomesAndHops,
        earlier_reverse_path_drops: int,
    ) -> Finding:
        """Refine the verdict on unanswered probes with the replies' source, neighbours, rp_filter and conntrack."""
        verdict, flow = probes.verdict, probes.flow_name
        if verdict.has_code(codes.PROBES_LOST_OUTSIDE) and dst.address.version == 4 and probes.protocol == "tcp":
            count = kernel.read_reverse_path_drop_count() - earlier_reverse_path_drops
            if count >= 2 * probes.sent_count:  # each probe sends two SYNs
                return codes.REPLIES_FAIL_RP_FILTER.finding(
                    flow=flow, host=src.host, destination=dst.address, count=count
                )
        if probes.protocol == "udp" and verdict.category == PACKETS and is_group_address(dst.address, src):
            member = sent.other_reply_source  # a member replies from its unicast IP, or not at all
            evidence = f"a member replied from {member}" if member else verdict.cause
            return codes.GROUP_NOT_TESTED.finding(address=dst.address, evidence=evidence)
        if verdict.has_code(codes.REPLIES_DROPPED_BY_CLIENT) and sent.other_reply_source is not None:
            return codes.REPLIES_FROM_OTHER_ADDRESS.finding(
                flow=flow, actual=sent.other_reply_source, address=dst.address
            )
        if verdict.has_code(codes.REPLIES_DROPPED_BY_CLIENT) and sent.other_reply_port:
            return codes.REPLIES_FROM_OTHER_PORT.finding(flow=flow, port=sent.other_reply_port)
        if verdict.has_code(codes.PROBES_LOST_IN_SENDER) and await self._reader.run_in_endpoint_netns(
            src, partial(kernel.is_neighbour_unresolved, dst.address)
        ):
            return codes.NEIGHBOUR_UNRESOLVED.finding(
                flow=flow, source=src.display_name, address=dst.address, host=src.host
            )
        if verdict.has_code(codes.PROBES_LOST_OUTSIDE) and not src.is_host and egress_ip_of(status, src) is None:
            entry = _find_conntrack_entry(sent.outcomes)
            if entry and entry.server_address == dst.address:
                return _explain_external_loss(probes, src, entry)
        if probes.has_failed and not src.is_host and dst.overlay_endpoint and dst.address in (src.subnet or ()):
            entry = _find_conntrack_entry(sent.outcomes)
            if entry is not None and entry.server_address == dst.address and entry.snat_address != entry.client_address:
                return codes.SNAT_BETWEEN_CONTAINERS.finding(
                    flow=flow, host=src.host, source=src.display_name, address=entry.snat_address, subnet=src.subnet
                ).qualified_if(probes.protocol == "udp", Qualifier.UNCONFIRMED)
        return verdict

    async def _detect_third_party_dnat(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow, sent: ProbeOutcomesAndHops
    ) -> Finding | None:
        """Return a verdict if another machine than `dst` answered the probes, because of another program's NAT rule."""
        if status.dns is not None and str(dst.address) in status.dns.anycast_server_ips:
            return None
        if any(outcome.is_intercepted for outcome in sent.outcomes):
            return codes.INTERCEPTED_BY_HOST.finding(
                flow=flow.display_name, host=src.host, destination=dst.display_name
            )
        if sent.remote_dnat_target is not None:
            return third_party_dnat_finding(status, flow.display_name, dst, dst.host, *sent.remote_dnat_target)
        find_target = partial(find_dnat_target, [outcome.five_tuple for outcome in sent.outcomes])
        if (target := find_target()) is not None:
            is_own_port = kernel.find_route(dst.address).device == "lo"  # a host may forward its own ports
            return (
                None if is_own_port else third_party_dnat_finding(status, flow.display_name, dst, status.host, *target)
            )
        if (
            sent.hops
            and not sent.hops[-1].probe_count
            and (target := await self._reader.run_in_endpoint_netns(src, find_target))
        ):
            return codes.DNAT_IN_CONTAINER.finding(
                flow=flow.display_name,
                source=src.display_name,
                target=target[0],
                port=target[1],
                destination=dst.display_name,
            )
        return None

    async def _measure_path_quality(
        self,
        src: TraceEndpoint,
        dst: TraceEndpoint,
        source: IPAddress | None,
        mtu: int,
        send_padded: Callable[[int], Awaitable[ProbeOutcomesAndHops]],
    ) -> list[Finding]:
        """Measure loss, latency and the path MTU with bursts of pings."""
        quality = await self._measure_ping_burst(src, dst, source, mtu)
        if (
            not dst.is_on_overlay and not quality.large_reply_count
        ):  # an ICMP error may have reported a smaller path MTU
            path_mtu = await self._reader.run_in_endpoint_netns(src, partial(kernel.path_mtu, dst.address))
            if path_mtu < mtu:
                mtu = path_mtu
                quality = await self._measure_ping_burst(src, dst, source, mtu)
        pair = f"{src.display_name} and {dst.display_name}"
        findings = [replace(finding, category=QUALITY) for finding in path_quality_findings(quality, pair)]
        findings = [
            await _explain_large_ping_loss(finding, src, dst, mtu, send_padded)
            if finding.has_code(codes.LARGE_PINGS_LOST)
            else finding
            for finding in findings
        ]
        if not dst.is_on_overlay and quality.has_fragmented_replies:
            findings.append(codes.LARGE_REPLIES_FRAGMENTED.finding(target=dst.user_argument, mtu=mtu))
        return findings or await self._find_dead_flows(src, dst, source)

    async def _probe_fragments(
        self, src: TraceEndpoint, dst: TraceEndpoint, ping: TracedFlow, source: IPAddress | None, mtu: int
    ) -> list[Finding]:
        """Return a warning if no ping above the MTU is answered."""
        job = partial(open_probes, ping.probe_protocol, dst.address, ping.port, source, is_load_balanced=False)
        for _ in range(FRAGMENT_ATTEMPTS):
            attempts = await self._reader.run_in_endpoint_netns(src, job)
            with ExitStack() as stack:
                for attempt in attempts:
                    stack.enter_context(attempt.socket)
                outcomes = await send_probes(
                    attempts,
                    min(mtu, MAX_PING_PADDING),
                    ping,
                    self._probe_log,
                    logged_as=_logged_destination(src, dst),
                    detects_proxy=False,
                )
            if any(outcome.status == ANSWERED for outcome in outcomes):
                return []
        return [codes.FRAGMENTS_LOST.finding(pair=f"{src.display_name} and {dst.display_name}", mtu=mtu)]

    async def _find_dead_flows(self, src: TraceEndpoint, dst: TraceEndpoint, source: IPAddress | None) -> list[Finding]:
        """Return a warning if the path to an IPv4 address on another host drops only some flows."""
        if not dst.is_on_overlay or dst.is_local or dst.address.version == 6:
            return []
        try:
            replies = await self._reader.run_in_endpoint_netns(
                src, partial(count_ping_replies_per_flow, source, dst.address)
            )
        except OSError, EnvironmentFailure:  # a firewall in the sender limits pings
            return []
        return dead_flow_findings(replies, PINGS_PER_FLOW, f"{src.display_name} and {dst.display_name}")

    async def _probe_full_size_segments(
        self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow, source: IPAddress | None, *, mss: int, mtu: int
    ) -> list[Finding]:
        """Send full-sized TCP segments. `mss` is that of the probes' connections; 0 if they were refused."""
        size = mss or mtu - HEADERS_BYTES
        test = await self._reader.run_in_endpoint_netns(
            src, partial(probe_large_segments, source, dst.address, flow.port, size)
        )
        if test is SegmentTest.UNANSWERED:
            return []
        if fault := _segment_test_finding(test, flow, (src.display_name, dst.display_name), size):
            return [replace(fault, category=SIZE)]
        if 0 < mss < mtu - TCP_OVERHEAD[dst.address.version]:
            return [codes.SEGMENTS_CLAMPED.finding(flow=flow.display_name, size=size)]
        return [codes.LARGE_SEGMENTS_OK.finding(flow=flow.display_name, size=size)]

    async def _measure_ping_burst(
        self, src: TraceEndpoint, dst: TraceEndpoint, source: IPAddress | None, mtu: int
    ) -> ProbeBurstResult:
        with closing(
            await self._reader.run_in_endpoint_netns(src, partial(PingBurstSender, [dst.address], mtu, source))
        ) as burst:
            return (await burst.measure())[dst.address]

    async def probe_through_gateway(
        self, src: TraceEndpoint, gateway: TraceEndpoint | None, destination: IPAddress, flow: TracedFlow
    ) -> tuple[ProbeOutcomesAndHops, list[int]]:
        """Send probes, and count them up to the bridge of an egress gateway. Also return their source ports."""
        devices = self._capture_server.devices_by_capture_point(src, is_first=True)
        if gateway is not None and gateway.is_local:
            devices = {point: device for point, device in devices.items() if point.kind is not HopKind.TUNNEL}
            devices |= self._reader.bridge_port_by_capture_point(gateway)
            gateway = None
        job = partial(open_probes, flow.probe_protocol, destination, flow.port, is_load_balanced=False)
        attempts = await self._reader.run_in_endpoint_netns(src, job)
        sent = await self._send_and_capture_probes(
            attempts, flow, src, gateway, devices, logged_as=any_destination_of(src.container)
        )
        return sent, [attempt.source_port_or_echo_id for attempt in attempts]

    async def probe_from_lan(
        self, status: RouterStatus, dst: TraceEndpoint, ingress: TraceEndpoint, flow: TracedFlow
    ) -> tuple[ProbeResult, IPAddress] | None:
        """Probe as an external client. Return the result and the source address; None if this host cannot play one.

        It cannot if it has no suitable route, is not on the LAN of the VIP's owner, drops the probes, or takes them
        itself, as kube-proxy does. Nor can it if it advertises `dst` by BGP: the upstream router would return some
        probes, which it drops as martians.
        If `ingress` is an endpoint (a container, or the bridge of the VIP's owner), its host also counts the probes.
        """
        if str(ip_network(dst.address)) in status.bgp_routes:
            return None
        route, host = kernel.find_route(dst.address), status.nickname
        is_overlay = route.device == status.bridge.name
        if is_overlay:
            route = kernel.find_route(EXTERNAL[dst.address.version])
        if route.source is None or route.device == "lo":
            return None
        if ingress.is_host and not is_overlay and (route.gateway or not _shares_lan_with(status, ingress)):
            return None
        if flow.runs_extra_tests:  # a cached MAC would hide that the VIP's owner does not answer ARP or NDP
            try:
                await trio.to_thread.run_sync(
                    partial(run_command, "ip", "neighbour", "flush", "to", str(dst.address), must_finish=True)
                )
            except EnvironmentFailure:  # the caller uses another host, or reports that the LAN was not tested
                return None
        attempts = open_probes(flow.probe_protocol, dst.address, flow.port, is_load_balanced=dst.is_load_balanced)
        for attempt in attempts:
            attempt.bypass_load_balancer(route.device if is_overlay else "")
        outcomes, hops, *_ = await self._send_and_capture_probes(
            attempts,
            flow,
            TraceEndpoint(host, route.source, None),
            None if ingress.is_local else ingress,
            {CapturePoint(HopKind.LAN): ""},
            logged_as=any_destination_of(None),
            is_reply_filtered=is_overlay,
        )
        if find_dnat_target([outcome.five_tuple for outcome in outcomes]) is not None:
            return None
        if not hops[0].probe_count and (route.gateway or not kernel.is_neighbour_unresolved(dst.address)):
            return None  # this host's own firewall, NAT or dead gateway kept the probes from the LAN
        hops = [replace(hops[0], host=host), *hops[1:][-1:]]
        packets = _summarise_probes(flow, (host, dst.display_name), outcomes, hops, ingress.host.nickname)
        size = min(outcome.mss for outcome in outcomes)
        if fault := explain_lan_probe_loss(
            packets, dst.address, ingress.host.nickname if ingress.is_host else "", is_overlay=is_overlay
        ):
            packets = replace(packets, verdict=fault)
        elif size and packets.answered_count and flow.runs_extra_tests and not is_overlay:
            test = await trio.to_thread.run_sync(
                probe_large_segments, route.source, dst.address, flow.port, size, LAN_PROBE.value
            )
            fault = _segment_test_finding(test, flow, (host, dst.display_name), size)
            if fault and (test is SegmentTest.LOST or packets.has_passed):
                packets = replace(packets, verdict=fault)
        return packets, route.source

    async def _send_and_capture_probes(
        self,
        attempts: Sequence[ConnectivityProbe],
        flow: TracedFlow,
        src: TraceEndpoint,
        watched: TraceEndpoint | None,
        hop_devices: Mapping[CapturePoint, str],
        *,
        logged_as: str,
        padding: int = 0,
        is_reply_filtered: bool = False,
        detects_proxy: bool = False,
    ) -> ProbeOutcomesAndHops:
        """Send probes and close their sockets. Count them at the local capture points and on `watched`'s host.

        With `is_reply_filtered`, a captured reply decides the outcome: rp_filter drops a reply from the container range
        that arrives from the LAN.
        """
        probe = ProbeCaptureFilter(
            flow.probe_protocol,
            src.address,
            attempts[0].destination,
            tuple(attempt.source_port_or_echo_id for attempt in attempts),
        )
        with ExitStack() as stack:
            for attempt in attempts:
                stack.enter_context(attempt.socket)
            counter = stack.enter_context(closing(ProbePacketCounter(probe, hop_devices)))
            capture, mtu = await self._remote_captures.start(watched, probe, flow.port) if watched else (None, 0)
            is_plain_ping = flow.protocol == "icmp" and not padding
            outcomes = await send_probes(
                attempts,
                padding,
                flow,
                self._probe_log,
                logged_as=logged_as,
                detects_proxy=detects_proxy,
                wait_until_lost=partial(self._wait_until_ping_is_lost, probe) if is_plain_ping else trio.sleep_forever,
            )
            here = omit_idle_tunnel_hops(counter.counts_per_hop(src.host.nickname))
        is_prompt = all(outcome.status == ANSWERED and outcome.rtt_s < PROMPT_RTT_S for outcome in outcomes)
        if flow.protocol == "tcp" and is_prompt:
            self._prompt_paths.append((probe.source, probe.destination, trio.current_time()))
        # The load balancer drops a backend's reset, so that the client retries at another backend.
        is_refused = {*counter.probe_outcomes.values()} == {REFUSED} and not any(outcome.status for outcome in outcomes)
        if is_reply_filtered or (is_refused and flow.is_explicit_port):
            outcomes = [
                outcome if outcome.status else replace(outcome, status=counter.probe_outcomes.get(mark, ""))
                for mark, outcome in zip(probe.source_ports_or_echo_ids, outcomes, strict=True)
            ]
        remote, target = (
            ([], None) if watched is None or capture is None else await self._remote_captures.finish(watched, capture)
        )
        other_port = 0 if counter.reply_source_port == flow.port else counter.reply_source_port
        return ProbeOutcomesAndHops(outcomes, [*here, *remote], mtu, target, counter.other_reply_source, other_port)

    async def _wait_until_ping_is_lost(self, ping: ProbeCaptureFilter) -> None:
        """Return once the RTT of concurrent TCP probes shows that no reply will arrive."""
        since = trio.current_time() - PING_TIMEOUT_S
        while True:
            await trio.sleep(PING_TIMEOUT_S)
            recent = ((source, destination) for source, destination, at in self._prompt_paths if at >= since)
            if (ping.source, ping.destination) in recent:
                return


def _explain_external_loss(probes: ProbeResult, src: TraceEndpoint, entry: NatEntry) -> Finding:
    """Refine the verdict on probes that an external server did not answer with their source after SNAT."""
    source, source_device = entry.snat_address, kernel.find_route(entry.snat_address).device
    if entry.client_address == src.address or source != entry.client_address:
        return explain_loss_by_snat(probes, src, source, is_host_address=source_device == "lo")
    # A runtime does not masquerade the packets to its own host, or within its bridge.
    uplink = kernel.find_route(entry.server_address).device
    if source.is_global or uplink in ("lo", source_device):
        return probes.verdict
    missing = codes.BRIDGE_NOT_MASQUERADED.finding(bridge=source_device, address=source)
    cause = f"{probes.flow_name}: the packets left {uplink} as {source}, without SNAT, and were not answered"
    return replace(probes.verdict, cause=cause, remedy=f"{missing.remedy}; otherwise {probes.verdict.remedy}")


def _shares_lan_with(status: RouterStatus, owner: TraceEndpoint) -> bool:
    """Return whether this host reaches a VIP's owner directly on a LAN. Another site may use the same subnet."""
    underlay_ip = underlay_ip_of(status, owner)
    return underlay_ip is not None and kernel.is_on_lan(underlay_ip)


async def _check_gateway(verdict: Finding, destination: IPAddress) -> Finding:
    """Add a fault of this host's gateway to the verdict on probes that were lost beyond this host."""
    if not verdict.has_code(codes.PROBES_LOST_OUTSIDE):
        return verdict
    return add_gateway_fault(verdict, await trio.to_thread.run_sync(resolve_gateway_macs, [destination]))


def _segment_test_finding(test: SegmentTest, flow: TracedFlow, names: tuple[str, str], size: int) -> Finding | None:
    """Return the finding for padded SYNs that were lost, whether a container or a host on the LAN sent them."""
    if test is SegmentTest.PADDING_FILTERED:
        return codes.PADDED_SYNS_DROPPED.finding(flow=flow.display_name, destination=names[1], size=SMALL_SEGMENT_BYTES)
    if test is SegmentTest.LOST:
        return codes.LARGE_SEGMENTS_LOST.finding(
            flow=flow.display_name, source=names[0], destination=names[1], size=size
        )
    return None


async def _explain_large_ping_loss(
    loss: Finding,
    src: TraceEndpoint,
    dst: TraceEndpoint,
    mtu: int,
    send_padded: Callable[[int], Awaitable[ProbeOutcomesAndHops]],
) -> Finding:
    """Find out whether the replies are lost, which TCP probes do not test, or an external server filters by size."""
    sizes = [mtu] if dst.is_on_overlay else [mtu, min(mtu, SMALLEST_PATH_MTU)]
    runs = await gather(send_padded, [size - HEADERS[dst.address.version] for size in sizes])
    large, smallest = runs[0], runs[-1]
    if large.hops and large.hops[-1].reply_count and not any(outcome.status for outcome in large.outcomes):
        return codes.LARGE_REPLIES_LOST.finding(destination=dst.display_name, source=src.display_name)
    if not dst.is_on_overlay and not any(outcome.status == ANSWERED for outcome in smallest.outcomes):
        return codes.LARGE_REPLIES_NOT_TESTED.finding(target=dst.user_argument, evidence=loss.evidence)
    return loss


def _reassess_external_verdict(verdict: Finding, outcomes: Sequence[ProbeOutcome]) -> Finding:
    """Return the verdict on probes to an external server. If only some probes passed, add their source ports."""

    def snat_ports(*, has_passed: bool) -> list[int]:
        entries = (
            _find_conntrack_entry([outcome]) for outcome in outcomes if (outcome.status == ANSWERED) == has_passed
        )
        return [entry.snat_port for entry in entries if entry is not None]

    has_passed = any(outcome.status == ANSWERED for outcome in outcomes)
    if not (has_passed and verdict.has_code(codes.PROBES_PARTLY_LOST, codes.CONNECTION_REFUSED)):
        return verdict
    return explain_partial_external_failure(verdict, snat_ports(has_passed=True), snat_ports(has_passed=False))


def _find_pod_targets(status: RouterStatus, outcomes: Sequence[ProbeOutcome]) -> list[NatTarget]:
    """Return the pods and ports to which this host has DNATed probes, according to conntrack."""
    targets = dict.fromkeys(filter(None, (find_dnat_target([outcome.five_tuple]) for outcome in outcomes)))
    return [
        (address, port)
        for address, port in targets
        if port and (endpoint := endpoint_at(status, address).overlay_endpoint) and pod_key_of(endpoint.labels)
    ]


def _find_conntrack_entry(outcomes: Sequence[ProbeOutcome]) -> NatEntry | None:
    """Return the conntrack entry of the first probe that this network namespace tracks."""
    connections = (outcome.five_tuple for outcome in outcomes if outcome.five_tuple)
    return next(filter(None, map(kernel.find_conntrack_entry, connections)), None)


def _egress_ip_owner(status: RouterStatus, src: TraceEndpoint) -> TraceEndpoint | None:
    """Return a trace endpoint for a container's egress IP on the host that owns the IP; None without an IP or owner."""
    egress = egress_ip_of(status, src)
    if egress is not None and egress.via_host:  # only that host's kernel knows the source
        return None
    owner = find_bridge_endpoint(status, status.find_host(egress.owner), src) if egress and egress.owner else None
    return replace(owner, address=egress.address) if egress and owner else None


def _logged_destination(src: TraceEndpoint, dst: TraceEndpoint) -> str:
    """Return the `Probe.destination` for two endpoints. Policy sees a service's or a host's port only after DNAT."""
    is_between_containers = src.container is not None and dst.is_on_overlay and not dst.is_host
    return str(dst.address) if is_between_containers else any_destination_of(src.container)


async def send_probes(
    attempts: Sequence[ConnectivityProbe],
    padding: int,
    flow: TracedFlow,
    probe_log: ProbeLog,
    *,
    logged_as: str,
    detects_proxy: bool,
    wait_until_lost: Callable[[], Awaitable[None]] = trio.sleep_forever,
) -> list[ProbeOutcome]:
    """Send all probes concurrently. Return their outcomes once all are answered or the timeout has expired.

    TPROXY leaves no trace in conntrack. With `detects_proxy`, search this host for the first probe's other socket.
    If `wait_until_lost` returns, the timeout ends early. `logged_as` is the `Probe.destination`.
    """
    timeout_s = LONG_TIMEOUT_S if flow.uses_long_timeout and flow.protocol == "tcp" else TIMEOUT_S
    scopes = [trio.CancelScope(relative_deadline=timeout_s) for _ in attempts]

    async def end_timeouts() -> None:
        await wait_until_lost()
        for scope in scopes:
            scope.cancel()

    async def send(attempt: ConnectivityProbe, scope: trio.CancelScope) -> ProbeOutcome:
        logged = Probe(flow.probe_protocol, attempt.source_port_or_echo_id, logged_as, flow.port)
        probe_log.add(logged, trio.current_time())
        with scope:
            outcome = await attempt.send(padding)
        if scope.cancelled_caught:
            return ProbeOutcome(five_tuple=attempt.five_tuple())
        if outcome.status == ANSWERED:
            probe_log.discard(logged)
        if detects_proxy and attempt is attempts[0] and outcome.mss and outcome.five_tuple:
            is_intercepted = await trio.to_thread.run_sync(traffic.has_accepted_connection, outcome.five_tuple)
            outcome = replace(outcome, is_intercepted=is_intercepted)
        return await attempt.close_and_detect_stall(outcome)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(end_timeouts)
        outcomes = await gather(lambda pair: send(*pair), [*zip(attempts, scopes, strict=True)])
        nursery.cancel_scope.cancel()
    return outcomes


def _summarise_probes(
    flow: TracedFlow,
    names: tuple[str, str],
    outcomes: Sequence[ProbeOutcome],
    hops: list[HopPacketCounts],
    remote_host: str,
    *,
    hairpin: bool = False,
) -> ProbeResult:
    answered = [outcome for outcome in outcomes if outcome.status in ANSWERS]
    rtt_ms = min((round(outcome.rtt_s * 1000, 3) for outcome in answered), default=None)
    answers = [outcome.status for outcome in outcomes]
    verdict = verdict_from_probe_outcomes(
        flow, names, answers, rtt_ms, hops, remote_host, expects_server=flow.is_explicit_port, is_hairpin=hairpin
    )
    return ProbeResult(flow.display_name, len(outcomes), len(answered), rtt_ms, hops, verdict)
