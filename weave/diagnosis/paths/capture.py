"""Count probes on another router's host: the client and the server of the capture RPC.

The destination's router gets two requests: `watch` starts a capture before the first probe, and `count` ends it.
The owner of an egress IP gets the same requests, with the egress IP as the destination. Within a cluster, the requests
have the message kind `check`; between joined clusters, they have the kind `capture`.

    operation  message   keys
    watch      request   "f": source IP; "t": destination IP; "p": protocol; "m": probe ids; "n": port
               response  "w": capture id; "u": MTU of the destination's veth
    count      request   "w": capture id
               response  "c": list of [interface, probes, replies]; "d": [IP, port] if the host has DNATed the probes
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from typing import NamedTuple

import trio

from weave.api.diagnosis.check import HopKind
from weave.clock import sleep_aligned_to_second
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.rpc import CAPTURE, Body, RpcChannel
from weave.defaults import MAX_PORT
from weave.diagnosis.gather import kernel
from weave.diagnosis.gather.frames import ProbeCaptureFilter, ProbePacketCounter
from weave.diagnosis.results import HTTP_PROXY_PORT, CapturePoint, HopPacketCounts
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.messages import HOP, IP_AND_PORT, decode_address, encode_hop_counters
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.netlink.netfilter.conntrack import FiveTuple
from weave.nft.hooks import HTTP_PROXY
from weave.wire import Plain, WireError, expect_int, expect_list

RPC_TIMEOUT_S = 1.0
"""The timeout for the remote router to start its capture. After the timeout, only this host counts probes."""
CAPTURE_S = 5.0
"""The maximum duration of a capture for another router."""
MAX_CAPTURES = 48
MAX_MARKS = 8
MAX_COUNTED_HOPS = 8
TRANSPORTS = ("tcp", "udp", "icmp")

NatTarget = tuple[IPAddress, int]


class CaptureSession(NamedTuple):
    """A packet capture for another router."""

    packet_counter: ProbePacketCounter
    expires_at: float
    probe_five_tuples: Sequence[FiveTuple]
    """The TCP or UDP probes whose conntrack entries show a DNAT."""


class CaptureServer:
    """Counts probes on this host on behalf of other routers."""

    def __init__(
        self,
        peers: MultiClusterMeshView,
        reader: KernelStateReader,
        status: Callable[[], RouterStatus],
        devices: Sequence[str],
    ) -> None:
        """`devices` are the tunnel interfaces to other hosts."""
        self.rpc = RpcChannel(peers, CAPTURE, self.handle_capture_request, MAX_CAPTURES)
        self._reader = reader
        self._get_status = status
        self._tunnel_devices = devices
        self._captures_by_id: dict[int, CaptureSession] = {}
        self._last_capture_id = 0

    def devices_by_capture_point(self, endpoint: TraceEndpoint, *, is_first: bool) -> dict[CapturePoint, str]:
        """Return the local interfaces that a probe passes, in order."""
        port = self._reader.bridge_port_by_capture_point(endpoint)
        tunnels = {CapturePoint(HopKind.TUNNEL, device): device for device in self._tunnel_devices}
        return (
            {**port, HTTP_PROXY_PORT: HTTP_PROXY, **tunnels}
            if is_first
            else {**tunnels, HTTP_PROXY_PORT: HTTP_PROXY, **port}
        )

    async def handle_capture_request(self, request: Body) -> Mapping[str, Plain]:
        """Start or stop a packet capture; raise `WireError` for any other operation."""
        if request.get("o") not in ("watch", "count"):
            raise WireError("invalid diagnosis request: unknown operation")
        return self._start_capture(request) if request["o"] == "watch" else self._finish_capture(request)

    def _start_capture(self, request: Body) -> Mapping[str, Plain]:
        """Start a packet capture that counts another router's probes on this host."""
        probe, status = _decode_probe_filter(request), self._get_status()
        endpoint = endpoint_at(status, probe.destination)
        is_egress = any(egress.address == endpoint.address for egress in status.egress_ips)
        if not (endpoint.is_local or is_egress) or len(self._captures_by_id) >= MAX_CAPTURES:
            raise WireError(
                f"cannot count packets for {probe.destination}: it is not an endpoint on this host, or too "
                "many packet captures are running"
            )
        counter = (
            ProbePacketCounter(
                replace(probe, source=endpoint.address), {CapturePoint(HopKind.EGRESS_IP, str(endpoint.address)): ""}
            )
            if is_egress
            else ProbePacketCounter(probe, self.devices_by_capture_point(endpoint, is_first=False))
        )
        self._last_capture_id += 1
        port, protocol = expect_int(request.get("n", 0), "a port", high=MAX_PORT), kernel.PROTOCOLS.get(probe.protocol)
        connections = [
            (probe.source.packed, probe.destination.packed, protocol, mark, port)
            for mark in probe.source_ports_or_echo_ids
            if protocol and endpoint.is_local and not endpoint.is_host
        ]
        self._captures_by_id[self._last_capture_id] = CaptureSession(
            counter, trio.current_time() + CAPTURE_S, connections
        )
        return {
            "w": self._last_capture_id,
            "u": 0 if is_egress else kernel.device_mtus().get(self._reader.bridge_port_of(endpoint), 0),
        }

    def _finish_capture(self, request: Body) -> Mapping[str, Plain]:
        """Stop a packet capture that another router started, and return its probe counts."""
        capture = self._captures_by_id.pop(expect_int(request.get("w"), "a watch"), None)
        if capture is None:
            raise WireError("the packet capture does not exist or has expired")
        with closing(capture.packet_counter):
            hops = capture.packet_counter.counts_per_hop("")
        target = find_dnat_target(capture.probe_five_tuples) if hops and not hops[-1].probe_count else None
        return {"c": [*map(encode_hop_counters, hops)], "d": IP_AND_PORT.encode(target)}

    async def expire_captures(self) -> None:
        """Close expired captures until cancelled."""
        try:
            while True:
                await sleep_aligned_to_second(CAPTURE_S)
                for number, capture in list(self._captures_by_id.items()):
                    if capture.expires_at < trio.current_time():
                        capture.packet_counter.close()
                        del self._captures_by_id[number]
        finally:
            for capture in self._captures_by_id.values():
                capture.packet_counter.close()


class CaptureClient:
    """Starts and stops captures on the router of an endpoint, which may be this router."""

    def __init__(self, peers: MultiClusterMeshView, calls: RpcChannel, local_server: CaptureServer) -> None:
        self._peers = peers
        self._rpc = calls
        self._local_server = local_server

    async def start(self, dst: TraceEndpoint, probe: ProbeCaptureFilter, port: int) -> tuple[int | None, int]:
        """Ask `dst`'s router to count probes. Return (capture id, `dst`'s bridge port MTU); (None, 0) on error."""
        if dst.overlay_endpoint is None or not (
            dst.is_local or self._peers.is_reachable(PeerName(dst.overlay_endpoint.peer))
        ):
            return None, 0
        request: Mapping[str, Plain] = {
            "o": "watch",
            "f": probe.source.packed,
            "t": dst.address.packed,
            "p": probe.protocol,
            "m": list(probe.source_ports_or_echo_ids),
            "n": port,
        }
        with trio.move_on_after(RPC_TIMEOUT_S), suppress(WireError):
            body = await self._call_capture_server(dst, request)
            return expect_int(body.get("w"), "a watch"), expect_int(body.get("u", 0), "an MTU")
        return None, 0

    async def finish(self, dst: TraceEndpoint, capture: int) -> tuple[list[HopPacketCounts], NatTarget | None]:
        """Return the counts of `dst`'s router, and the target to which its host has DNATed the probes, if any."""
        with trio.move_on_after(RPC_TIMEOUT_S), suppress(WireError):
            body = await self._call_capture_server(dst, {"o": "count", "w": capture})
            rows = expect_list(body.get("c"), "hops", max_len=MAX_COUNTED_HOPS)
            hops = [HOP.decode([dst.host.nickname, *expect_list(row, "a count", size=3)], "a hop") for row in rows]
            veth = CapturePoint(HopKind.VETH, dst.display_name)  # the remote router knows only the address
            hops = [replace(hop, capture_point=veth) if hop.capture_point.kind is HopKind.VETH else hop for hop in hops]
            return omit_idle_tunnel_hops(hops), IP_AND_PORT.decode(body.get("d"), "a NAT target")
        return [], None

    async def _call_capture_server(self, dst: TraceEndpoint, request: Mapping[str, Plain]) -> Body:
        """Send a capture request to the router of the endpoint `dst`, which may be this router."""
        peer = dst.host.peer
        calls = self._local_server.rpc if peer in self._peers.joined_cluster_peers else self._rpc
        return await (self._local_server.handle_capture_request(request) if dst.is_local else calls.call(peer, request))


def find_dnat_target(connections: Sequence[FiveTuple | None]) -> NatTarget | None:
    """Return the address and port to which this network namespace has DNATed a probe, according to conntrack."""
    return next(filter(None, map(kernel.dnat_target, filter(None, connections))), None)


def omit_idle_tunnel_hops(hops: Sequence[HopPacketCounts]) -> list[HopPacketCounts]:
    """Omit the tunnel interfaces of a host that saw no packet. If no tunnel saw a packet, keep the first tunnel."""
    tunnels = [hop for hop in hops if hop.capture_point.kind is HopKind.TUNNEL]
    used = [hop for hop in tunnels if hop.probe_count or hop.reply_count] or tunnels[:1]
    return [hop for hop in hops if hop in used or hop not in tunnels]


def _decode_probe_filter(request: Body) -> ProbeCaptureFilter:
    protocol = request.get("p")
    if protocol not in TRANSPORTS:
        raise WireError("invalid capture request: the protocol must be tcp, udp or icmp")
    marks = expect_list(request.get("m"), "marks", max_len=MAX_MARKS)
    source, destination = decode_address(request.get("f")), decode_address(request.get("t"))
    if source.version != destination.version:
        raise WireError("invalid capture request: the addresses must be of the same IP version")
    return ProbeCaptureFilter(
        str(protocol), source, destination, tuple(expect_int(mark, "a mark", high=0xFFFF) for mark in marks)
    )
