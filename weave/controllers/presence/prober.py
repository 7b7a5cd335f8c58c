"""Send the probes of presence, and collect their answers. All probes are ARP requests or neighbour solicitations.

A tunnel probe asks a container of another host for the container's own IP. The container's kernel answers, so the probe
needs no router on that host, passes every network policy, and gets no answer after a reboot. Probes are sent and
received on the tunnel devices, because the bridge answers for remote containers itself.

A LAN probe asks the default gateways, and the neighbours that the uplinks know.
"""

import logging
import socket
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import cycle, islice
from math import inf

import trio

from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.controllers.presence.core import Probes
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import mac_bytes
from weave.model.names import PeerName
from weave.net import arp_ndp
from weave.net.containers.frames import ETHERTYPE_ARP, ETHERTYPE_IPV6, ICMPV6
from weave.net.datapath import Datapath
from weave.net.host.uplink import LanNeighbour
from weave.net.model import Endpoint
from weave.system.linux.sockets import JUMP_IF_EQUAL, LOAD_BYTE, LOAD_HALF, RETURN, attach_filter

log = logging.getLogger("weave.presence")

CONTAINERS_PER_PROBE = 3
"""The containers of a host that one probe asks in turn. Some may have stopped while the host's router was down."""
NEIGHBOUR_CACHE_S = 15.0
"""How long the list of LAN neighbours is used. Reading it takes milliseconds on a host with many containers."""
FRAME_BYTES = 128
MAX_BURST = 4096
"""The number of frames that one read takes from a socket."""
_ETH_P_ALL = 3
_SOL_PACKET = 263
_PACKET_IGNORE_OUTGOING = 23
_REPLY_FILTER = (
    (LOAD_HALF, 0, 0, 12),
    (JUMP_IF_EQUAL, 0, 2, ETHERTYPE_ARP),
    (LOAD_HALF, 0, 0, 20),
    (JUMP_IF_EQUAL, 5, 6, arp_ndp.ARP_REPLY),
    (JUMP_IF_EQUAL, 0, 5, ETHERTYPE_IPV6),
    (LOAD_BYTE, 0, 0, 20),
    (JUMP_IF_EQUAL, 0, 3, ICMPV6),
    (LOAD_BYTE, 0, 0, 54),
    (JUMP_IF_EQUAL, 0, 1, arp_ndp.ADVERTISEMENT),
    (RETURN, 0, 0, FRAME_BYTES),
    (RETURN, 0, 0, 0),
)
"""Accepts ARP replies and neighbour advertisements."""


class PresenceProber:
    """Probes tunnels and the LAN. Its sockets are open only while a host is missing."""

    def __init__(
        self,
        datapath: Datapath,
        local_endpoints: Callable[[], Sequence[Endpoint]],
        remote_endpoints: Callable[[], Sequence[Endpoint]],
    ) -> None:
        self._datapath = datapath
        self._local_endpoints = local_endpoints
        self._remote_endpoints = remote_endpoints
        self._tunnel_sockets = _DeviceSockets()
        self._lan_sockets = _DeviceSockets()
        self._peer_by_probed_mac: dict[str, PeerName] = {}
        self._last_responder_macs: dict[PeerName, str] = {}
        self._next_endpoint_index: dict[PeerName, int] = {}
        self._lan_neighbours: Sequence[LanNeighbour] | None = ()
        self._lan_neighbours_expire_at = -inf

    def send(self, probes: Probes) -> None:
        """Send probes; raise `EnvironmentFailure` if the LAN's neighbours cannot be listed."""
        if probes.hosts:
            self._probe_hosts(probes.hosts)
        if probes.includes_lan:
            self._probe_lan()

    def read_answers(self) -> Probes:
        """Return the targets that have answered since the last call. A LAN without ARP counts as answering."""
        responders = {
            self._peer_by_probed_mac[mac]: mac
            for mac in self._tunnel_sockets.read_sender_macs()
            if mac in self._peer_by_probed_mac
        }
        self._last_responder_macs |= responders
        return Probes(responders.keys(), bool([*self._lan_sockets.read_sender_macs()]) or self._lan_neighbours is None)

    def close(self) -> None:
        """Close the sockets, and forget the targets."""
        self._tunnel_sockets.close()
        self._lan_sockets.close()
        self._peer_by_probed_mac.clear()
        self._last_responder_macs.clear()
        self._next_endpoint_index.clear()
        self._lan_neighbours = ()
        self._lan_neighbours_expire_at = -inf

    def _probe_hosts(self, peers: Collection[PeerName]) -> None:
        endpoints_by_peer: dict[PeerName, list[Endpoint]] = {peer: [] for peer in peers}
        for endpoint in self._remote_endpoints():
            if endpoint.peer in endpoints_by_peer and endpoint.addresses:
                endpoints_by_peer[endpoint.peer].append(endpoint)
        source_mac = self._choose_source_mac()
        for peer, endpoints in endpoints_by_peer.items():
            for endpoint in self._choose_targets(peer, endpoints):
                if (device := self._datapath.tunnel_device_of(endpoint.mac)) is not None:
                    self._peer_by_probed_mac[endpoint.mac] = peer
                    self._tunnel_sockets.send(device, encode_tunnel_probe(source_mac, endpoint))

    def _choose_source_mac(self) -> str:
        """Return a MAC that other hosts have in their FDB, so that they do not flood the answers."""
        local = min(self._local_endpoints(), key=lambda endpoint: endpoint.container != EXPOSE_OWNER_ID, default=None)
        return self._datapath.bridge_mac if local is None else local.mac

    def _choose_targets(self, peer: PeerName, endpoints: Sequence[Endpoint]) -> list[Endpoint]:
        """Return the endpoint that answered last, the host's own endpoint, and the next containers in turn."""
        start = self._next_endpoint_index.get(peer, 0) % max(1, len(endpoints))
        self._next_endpoint_index[peer] = start + CONTAINERS_PER_PROBE
        macs = {endpoint.mac for endpoint in islice(cycle(endpoints), start, start + CONTAINERS_PER_PROBE)}
        macs.add(self._last_responder_macs.get(peer, ""))
        return [endpoint for endpoint in endpoints if endpoint.mac in macs or endpoint.container == EXPOSE_OWNER_ID]

    def _probe_lan(self) -> None:
        if trio.current_time() >= self._lan_neighbours_expire_at:
            self._lan_neighbours = self._datapath.lan_neighbours()
            self._lan_neighbours_expire_at = trio.current_time() + (NEIGHBOUR_CACHE_S if self._lan_neighbours else 0)
        for neighbour in self._lan_neighbours or ():
            frame = arp_ndp.encode_query(neighbour.device_mac, neighbour.address, neighbour.source)
            self._lan_sockets.send(neighbour.device, frame)


def encode_tunnel_probe(source_mac: str, endpoint: Endpoint) -> bytes:
    """Return a unicast query for an endpoint's IP.

    An ARP probe has no sender IP. A neighbour solicitation comes from the subnet-router anycast address, which network
    isolation lets the container answer.
    """
    address = min(endpoint.addresses, key=lambda address: address.version)
    source = None if address.version == 4 else address.network.network_address
    destination_mac = mac_bytes(endpoint.mac)
    return destination_mac + arp_ndp.encode_query(source_mac, address.ip, source)[len(destination_mac) :]


class _DeviceSockets:
    """One packet socket for each device that has been probed. Replies are read on demand, and wake no task."""

    def __init__(self) -> None:
        self._sockets: dict[str, socket.socket] = {}

    def send(self, device: str, frame: bytes) -> None:
        """Send a frame. A frame that a missing or downed device cannot send counts as an unanswered probe."""
        try:
            if device not in self._sockets:
                self._sockets[device] = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
                attach_filter(self._sockets[device], _REPLY_FILTER)
                self._sockets[device].setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
            if self._sockets[device].getsockname()[0] != device:  # the socket is new, or the device was recreated
                self._sockets[device].bind((device, _ETH_P_ALL))
            self._sockets[device].send(frame)
        except PermissionError as exc:
            raise EnvironmentFailure(f"cannot probe on {device}: {exc.strerror}; the router needs CAP_NET_RAW") from exc
        except OSError as exc:
            log.debug("cannot send a probe", extra=fields(interface=device, reason=exc))

    def read_sender_macs(self) -> Iterator[str]:
        """Yield the sender of each queued reply."""
        for receiver in self._sockets.values():
            with suppress(OSError):  # the queue is empty, or the device is down
                for _ in range(MAX_BURST):
                    if (packet := arp_ndp.decode_packet(receiver.recv(FRAME_BYTES))) is not None:
                        yield packet.sender_mac

    def close(self) -> None:
        while self._sockets:
            self._sockets.popitem()[1].close()
