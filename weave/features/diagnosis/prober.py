"""Send probes from a local endpoint or from the LAN interface, and count them along the path on both hosts.

The destination's router gets two requests: `watch` starts a capture before the first probe, and `count` ends it.
The owner of an egress IP gets the same requests, with the egress IP as the destination. Within a cluster, the requests
have the message kind `check`; between joined clusters, they have the kind `capture`.

    operation  message   keys
    watch      request   "f": source IP; "t": destination IP; "p": protocol; "m": probe ids
               response  "w": capture id; "u": MTU of the destination's veth
    count      request   "w": capture id
               response  "c": list of [interface, probes, replies]
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial

import trio

from weave.addresses import IPAddress, ip_address, is_address
from weave.api.check import HopReport, PacketsReport
from weave.api.report import Report
from weave.api.trace import BROKEN, StepReport, step
from weave.clock import sleep_about
from weave.controllers.component import ComponentRegistry
from weave.controllers.links.linked_peers import LinkedPeers
from weave.controllers.rpc import CAPTURE, Body, RpcChannel
from weave.features.diagnosis.conclusion import QUALITY, is_answered
from weave.features.diagnosis.findings.host import EXTERNAL, own_addresses, underlay_addresses
from weave.features.diagnosis.findings.packets import ANSWERS, PROXY, SIZE, evaluate_probes, lan_fault, large_fault
from weave.features.diagnosis.findings.quality import LARGE_FIX, defects
from weave.features.diagnosis.gather import kernel
from weave.features.diagnosis.gather.bursts import HEADERS, EchoBurst
from weave.features.diagnosis.gather.frames import PacketCounter, ProbePacket
from weave.features.diagnosis.gather.probes import Attempt, AttemptOutcome, open_attempts, passes_large
from weave.features.diagnosis.gather.process import run
from weave.features.diagnosis.trace.endpoints import End, at_address, bridge_of, egress_rule, is_external
from weave.features.diagnosis.trace.kernel_reader import KernelReader
from weave.features.diagnosis.trace.messages import decode_address, decode_hop
from weave.features.diagnosis.trace.path import Flow, as_step
from weave.names import PeerName
from weave.nft.hooks import HTTP_PROXY, LAN_PROBE
from weave.system.concurrency import gather
from weave.wire import Plain, WireError, expect_int, expect_list

TIMEOUT_S = 1.5
"""The timeout for the reply to a probe. It allows for one retransmitted SYN, as a client program does."""
RPC_TIMEOUT_S = 1.0
"""The timeout for the remote router to start its capture. After the timeout, only this host counts probes."""
CAPTURE_S = 5.0
"""The maximum duration of a capture for another router."""
MAX_CAPTURES = 48
MAX_MARKS = 8
MAX_PLACES = 8
HEADERS_BYTES = 60
"""The size of an IPv6 header and a TCP header."""
TRANSPORTS = ("tcp", "udp", "icmp")


class Captures:
    """Counts probes on this host on behalf of other routers."""

    def __init__(
        self, peers: LinkedPeers, reader: KernelReader, report: Callable[[], Report], devices: Sequence[str]
    ) -> None:
        """`devices` are the tunnel interfaces to other hosts."""
        self.calls = RpcChannel(peers, CAPTURE, self.respond, MAX_CAPTURES)
        self._reader = reader
        self._report = report
        self._devices = devices
        self._counters: dict[int, tuple[float, PacketCounter]] = {}
        self._number = 0

    def places(self, end: End, *, is_first: bool) -> dict[str, str]:
        """Return the local interfaces that a probe passes, in order. Each key is a label, such as `tunnel DEVICE`."""
        port = self._reader.place_of(end)
        tunnels = {f"tunnel {device}": device for device in self._devices}
        return {**port, PROXY: HTTP_PROXY, **tunnels} if is_first else {**tunnels, PROXY: HTTP_PROXY, **port}

    async def respond(self, request: Body) -> Mapping[str, Plain]:
        """Start or stop a packet capture; raise `WireError` for any other operation."""
        if request.get("o") not in ("watch", "count"):
            raise WireError("invalid diagnosis request: unknown operation")
        return self._begin(request) if request["o"] == "watch" else self._end(request)

    def _begin(self, request: Body) -> Mapping[str, Plain]:
        """Start a packet capture that counts another router's probes on this host."""
        probe, report = _probe(request), self._report()
        end = at_address(report, probe.destination)
        is_egress = any(rule["Address"] == str(end.address) for rule in report.get("Egress", ()))
        if not (end.is_local or is_egress) or len(self._counters) >= MAX_CAPTURES:
            raise WireError(
                f"cannot count packets for {probe.destination}: it is not an endpoint on this host, or too "
                "many packet captures are running"
            )
        counter = (
            PacketCounter(replace(probe, source=end.address), {f"the egress IP {end.address}": ""})
            if is_egress
            else PacketCounter(probe, self.places(end, is_first=False))
        )
        self._number += 1
        self._counters[self._number] = trio.current_time() + CAPTURE_S, counter
        return {"w": self._number, "u": 0 if is_egress else kernel.device_mtus().get(self._reader.port_of(end), 0)}

    def _end(self, request: Body) -> Mapping[str, Plain]:
        """Stop a packet capture that another router started, and return its probe counts."""
        _, counter = self._counters.pop(expect_int(request.get("w"), "a watch"), (0.0, None))
        if counter is None:
            raise WireError("the packet capture does not exist or has expired")
        with closing(counter):
            return {"c": [[hop["Place"], hop["There"], hop["Back"]] for hop in counter.counts("")]}

    async def expire(self) -> None:
        """Close expired captures until cancelled."""
        try:
            while True:
                await sleep_about(CAPTURE_S)
                for number, (until, counter) in list(self._counters.items()):
                    if until < trio.current_time():
                        counter.close()
                        del self._counters[number]
        finally:
            for _, counter in self._counters.values():
                counter.close()


class Prober:
    """Sends probes from local containers, for the local API and for other routers."""

    def __init__(
        self,
        peers: LinkedPeers,
        calls: RpcChannel,
        reader: KernelReader,
        captures: Captures,
        components: ComponentRegistry,
    ) -> None:
        self._peers, self._components = peers, components
        self._calls = calls
        self._reader = reader
        self._captures = captures

    async def probe(self, report: Report, end: End, other: End, flow: Flow) -> tuple[PacketsReport, list[StepReport]]:
        """Send probes from a local endpoint. If they are answered, also test large packets and the path's quality."""
        source = end.address if is_address(end.arg) and other.endpoint is not None else None
        if other.endpoint is None and other.server is None:  # the address may be in a joined cluster
            other = replace(other, endpoint=self._components.locate(other.address))
        places, watched = self._reader.place_of(end), None if other.is_local else other
        if other.server is None:  # a service's backends are probed one by one
            places[PROXY] = HTTP_PROXY
        if other.endpoint is not None:
            places = (
                places | self._reader.place_of(other) if other.is_local else self._captures.places(end, is_first=True)
            )
        elif await self._bypasses_bridge(end, other):
            places = {}
        elif (
            other.server is None
            and is_external(report, other)
            and other.address not in (*underlay_addresses(report), *own_addresses(report).values())
        ):  # hosts are exempt from egress rules
            watched = _egress_owner(report, end)
        opened = partial(
            self._reader.inside,
            end,
            partial(open_attempts, flow.transport, other.address, flow.port, source, is_balanced=other.is_balanced),
        )
        outcomes, hops, far_mtu = await self._run(await opened(), flow, end, watched, places)
        packets = _report(flow, (end.title, other.title), outcomes, hops, end.host if other.server else other.host)
        is_ping = flow.protocol == "icmp" and flow.is_chosen and packets["Answered"]
        if not (is_ping or (flow.protocol == "tcp" and other.server is None and is_answered(packets))):
            return packets, []
        mtus = kernel.device_mtus()  # a container may be attached with a smaller MTU
        mtu = min(filter(None, (report["Bridge"]["MTU"], far_mtu, *map(mtus.get, places.values()))))
        if not is_ping:
            size = min(item.mss for item in outcomes) or mtu - HEADERS_BYTES
            passes = await self._reader.inside(end, partial(passes_large, source, other.address, flow.port, size))
            return packets, [] if passes is None else [
                step(SIZE, "ok", f"{flow.title}: segments with {size} bytes pass")
                if passes
                else {**large_fault(flow.title, (end.title, other.title), size), "Step": SIZE}
            ]
        with closing(await self._reader.inside(end, partial(EchoBurst, [other.address], mtu, source))) as burst:
            quality = (await burst.measure())[other.address]
        if quality.small_replies == quality.small and not quality.large_replies:  # TCP probes test only one direction
            outcomes, hops, _ = await self._run(
                await opened(), flow, end, watched, places, padding=mtu - HEADERS[other.address.version]
            )
            if hops and hops[-1]["Back"] and not any(item.answer for item in outcomes):
                return packets, [
                    step(
                        SIZE,
                        BROKEN,
                        f"large packets from {other.title} to {end.title} are lost, but small packets pass",
                        LARGE_FIX,
                        seen=f"the replies left {other.title}",
                    )
                ]
        return packets, [
            as_step({**item, "Subject": QUALITY}) for item in defects(quality, f"{end.title} and {other.title}")
        ]

    async def _bypasses_bridge(self, end: End, other: End) -> bool:
        """Return whether packets from `end` to a service or external address `other` might skip `end`'s bridge port."""
        if other.server is not None:
            return end.address in other.server.backends
        route = await self._reader.inside(end, partial(kernel.route, other.address))
        return end.endpoint is not None and route.device not in ("", end.endpoint["Interface"])

    async def probe_from_lan(
        self, report: Report, other: End, ingress: End, flow: Flow
    ) -> tuple[PacketsReport, IPAddress] | None:
        """Probe as an external client. Return the result and the source address; None if no route is suitable.

        If `ingress` is an endpoint (a container, or the bridge of the VIP's owner), its host also counts the probes.
        """
        route, host = kernel.route(other.address), report["Router"]["NickName"]
        is_overlay = route.device == report["Bridge"]["Name"]
        if is_overlay:
            route = kernel.route(EXTERNAL[other.address.version])
        if route.source is None or (ingress.is_host and route.gateway and not is_overlay):
            return None
        if flow.resolves:  # a cached MAC would hide that the VIP's owner does not answer ARP or NDP
            await trio.to_thread.run_sync(run, "ip", "neighbour", "flush", "to", str(other.address))
        attempts = open_attempts(flow.transport, other.address, flow.port, is_balanced=other.is_balanced)
        for attempt in attempts:
            attempt.leave_by_lan(route.device if is_overlay else "")
        outcomes, hops, _ = await self._run(
            attempts,
            flow,
            End(host, route.source, None),
            None if ingress.is_local else ingress,
            {"the LAN": ""},
            is_reply_filtered=is_overlay,
        )
        hops = [{**hops[0], "Host": host}, *hops[1:][-1:]]
        packets = _report(flow, (host, other.title), outcomes, hops, ingress.host)
        size = min(item.mss for item in outcomes)
        if fault := lan_fault(packets, other.address, ingress.host if ingress.is_host else "", is_overlay=is_overlay):
            packets["Verdict"] = fault
        elif (
            size
            and flow.resolves
            and not is_overlay
            and await trio.to_thread.run_sync(passes_large, route.source, other.address, flow.port, size, LAN_PROBE)
            is False
        ):
            packets["Verdict"] = large_fault(flow.title, (host, other.title), size)
        return packets, route.source

    async def _run(
        self,
        attempts: Sequence[Attempt],
        flow: Flow,
        end: End,
        watched: End | None,
        places: Mapping[str, str],
        *,
        padding: int = 0,
        is_reply_filtered: bool = False,
    ) -> tuple[list[AttemptOutcome], list[HopReport], int]:
        """Send probes and close their sockets. Count them on the local interfaces `places` and on `watched`'s host.

        Return each probe's outcome, the counts per interface, and the MTU of the endpoint `watched`'s bridge port.
        With `is_reply_filtered`, a captured reply decides the outcome: rp_filter drops a reply from the container range
        that arrives from the LAN.
        """
        probe = ProbePacket(
            flow.transport, end.address, attempts[0].destination, tuple(attempt.mark for attempt in attempts)
        )
        with ExitStack() as stack:
            for attempt in attempts:
                stack.enter_context(attempt.socket)
            counter = stack.enter_context(closing(PacketCounter(probe, places)))
            capture, mtu = await self._start_capture(watched, probe) if watched else (None, 0)
            outcomes = await _send(attempts, padding)
            here = _without_idle_tunnels(counter.counts(end.host))
        # The load balancer drops a backend's reset, so that the client retries at another backend.
        is_refused = {*counter.answers.values()} == {"refused"} and not any(item.answer for item in outcomes)
        if is_reply_filtered or (is_refused and flow.is_chosen):
            outcomes = [
                item if item.answer else AttemptOutcome(counter.answers.get(mark, ""))
                for mark, item in zip(probe.marks, outcomes, strict=True)
            ]
        far = [] if watched is None or capture is None else await self._counted(watched, capture)
        return outcomes, [*here, *far], mtu

    async def _start_capture(self, other: End, probe: ProbePacket) -> tuple[int | None, int]:
        """Ask `other`'s router to count probes. Return (capture id, `other`'s bridge port MTU); (None, 0) on error."""
        if other.endpoint is None or not (other.is_local or self._peers.is_reachable(PeerName(other.endpoint["Peer"]))):
            return None, 0
        request: Mapping[str, Plain] = {
            "o": "watch",
            "f": probe.source.packed,
            "t": other.address.packed,
            "p": probe.protocol,
            "m": list(probe.marks),
        }
        with trio.move_on_after(RPC_TIMEOUT_S), suppress(WireError):
            body = await self._call(other, request)
            return expect_int(body.get("w"), "a watch"), expect_int(body.get("u", 0), "an MTU")
        return None, 0

    async def _counted(self, other: End, capture: int) -> list[HopReport]:
        with trio.move_on_after(RPC_TIMEOUT_S), suppress(WireError):
            body = await self._call(other, {"o": "count", "w": capture})
            rows = [expect_list(row, "a count", size=3) for row in expect_list(body.get("c"), "hops", most=MAX_PLACES)]
            hops = [decode_hop([other.host, *row]) for row in rows]
            return _without_idle_tunnels(
                [{**hop, "Place": hop["Place"].replace(f"of {other.address}", f"of {other.title}")} for hop in hops]
            )
        return []

    async def _call(self, other: End, request: Mapping[str, Plain]) -> Body:
        """Send a capture request to the router of the endpoint `other`, which may be this router."""
        peer = PeerName(other.report()["Peer"])
        calls = self._captures.calls if peer in self._peers.joined else self._calls
        return await (self._captures.respond(request) if other.is_local else calls.call(peer, request))


def _egress_owner(report: Report, end: End) -> End | None:
    """Return a trace endpoint for a container's egress IP on the host that owns the IP; None without an IP or owner."""
    rule = egress_rule(report, end)
    owner = bridge_of(report, rule["Holder"], end) if rule and rule["Holder"] else None
    return replace(owner, address=ip_address(rule["Address"])) if rule and owner else None


async def _send(attempts: Sequence[Attempt], padding: int) -> list[AttemptOutcome]:
    """Send all probes concurrently. Return their outcomes once all are answered or the timeout has expired."""

    async def send(attempt: Attempt) -> AttemptOutcome:
        with trio.move_on_after(TIMEOUT_S):
            return await attempt.send(padding)
        return AttemptOutcome()

    return await gather(send, attempts)


def _report(
    flow: Flow, ends: tuple[str, str], outcomes: Sequence[AttemptOutcome], hops: list[HopReport], far_host: str
) -> PacketsReport:
    answered = [outcome for outcome in outcomes if outcome.answer in ANSWERS]
    rtt_ms = min((outcome.rtt_s * 1000 for outcome in answered), default=None)
    return {
        "Flow": flow.title,
        "Sent": len(outcomes),
        "Answered": len(answered),
        "RTTms": None if rtt_ms is None else round(rtt_ms, 3),
        "Hops": hops,
        "Verdict": evaluate_probes(
            flow.title, ends, [item.answer for item in outcomes], rtt_ms, hops, far_host, is_served=flow.is_chosen
        ),
    }


def _without_idle_tunnels(hops: Sequence[HopReport]) -> list[HopReport]:
    """Omit the tunnel interfaces of a host that saw no packet. If no tunnel saw a packet, keep the first tunnel."""
    tunnels = [hop for hop in hops if hop["Place"].startswith("tunnel")]
    used = [hop for hop in tunnels if hop["There"] or hop["Back"]] or tunnels[:1]
    return [hop for hop in hops if hop in used or hop not in tunnels]


def _probe(request: Body) -> ProbePacket:
    protocol = request.get("p")
    if protocol not in TRANSPORTS:
        raise WireError("invalid capture request: the protocol must be tcp, udp or icmp")
    marks = expect_list(request.get("m"), "marks", most=MAX_MARKS)
    source, destination = decode_address(request.get("f")), decode_address(request.get("t"))
    if source.version != destination.version:
        raise WireError("invalid capture request: the addresses must be of the same IP version")
    return ProbePacket(
        str(protocol), source, destination, tuple(expect_int(mark, "a mark", high=0xFFFF) for mark in marks)
    )
