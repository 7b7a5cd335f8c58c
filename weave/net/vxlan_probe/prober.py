"""Send and receive the reachability probes for unencrypted VXLAN: the I/O layer of `core`.

Probes are sent from an ordinary UDP socket, like packets of the VXLAN device: from any port to the VXLAN port. The
kernel fragments large probes over IPv4, and rejects them over IPv6. Probes of peers arrive as frames addressed to the
bridge.
"""

import secrets
import socket
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress

import trio

from weave.clock import DeadlineTimer
from weave.errors import EnvironmentFailure
from weave.hooks import Hook
from weave.model.names import PeerName
from weave.net.crypt.probe_sockets import IP_MTU_DISCOVER, IPV6_MTU_DISCOVER
from weave.net.host.namespace import run_in_netns
from weave.net.model import DatapathConfig
from weave.net.vxlan_probe.core import SendVxlanProbe, VxlanPath, VxlanProbeCore
from weave.net.vxlan_probe.probe import decapsulate_tunnel_probe
from weave.net.vxlan_probe.receiver import open_frame_socket, receive_frames

PMTUDISC_DONT = 0
PMTUDISC_DO = 2
"""The path MTU discovery modes: fragment oversized datagrams (DF bit clear), or reject them."""


class VxlanProber:
    """Owns the VXLAN probe sockets of one namespace, and the state machine (`VxlanProbeCore`) that uses them."""

    def __init__(
        self, config: DatapathConfig, proof: VxlanProbeCore, inbox: socket.socket, outlets: Mapping[int, socket.socket]
    ) -> None:
        self.on_changed = Hook[[]]()
        """Called when the set of peers that VXLAN reaches changes."""
        self._config = config
        self._core = proof
        self._receive_socket = inbox
        self._send_sockets = outlets
        self._reported_broken_peers: frozenset[PeerName] = frozenset()
        """The unreachable peers at the last call of `on_changed`."""
        self._timer = DeadlineTimer(proof.next_tick_at)

    @classmethod
    @asynccontextmanager
    async def open(cls, config: DatapathConfig, *, netns: int | None = None) -> AsyncIterator[VxlanProber]:
        """Open the VXLAN probe sockets in the network namespace `netns` (None: the namespace of this process)."""
        proof = VxlanProbeCore(config.peer, config.vni, secrets.token_bytes)
        with ExitStack() as stack:
            try:
                inbox = stack.enter_context(run_in_netns(netns, open_frame_socket))
                outlets = {4: stack.enter_context(run_in_netns(netns, lambda: _open_send_socket(socket.AF_INET)))}
            except OSError as exc:
                raise EnvironmentFailure(f"cannot open the sockets that probe VXLAN: {exc.strerror}") from exc
            with suppress(OSError):  # the host has no IPv6
                outlets[6] = stack.enter_context(run_in_netns(netns, lambda: _open_send_socket(socket.AF_INET6)))
            yield cls(config, proof, inbox, outlets)

    def mark_broken(self, peers: Collection[PeerName]) -> None:
        """Mark the paths to these peers as broken until probes succeed. Call this before `set_paths`."""
        self._core.mark_broken(peers)

    def set_paths(self, paths: Mapping[PeerName, VxlanPath], mtu: int) -> None:
        """Set the VXLAN path to probe for each peer, and the probe size `mtu`.

        The firewall must already accept VXLAN packets on these paths.
        """
        self._core.mtu = mtu
        self._send_and_report_path_changes(self._core.set_paths(paths, trio.current_time()))

    @property
    def invalid_frame_count(self) -> int:
        """Return the number of received frames that were not a probe of a known peer."""
        return self._core.invalid_frame_count

    def broken(self) -> Mapping[PeerName, str]:
        """Return the peers that are unreachable over VXLAN, each with the reason."""
        return self._core.broken_path_reasons

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Probe the VXLAN paths to the peers, and answer the peers' probes, until cancelled."""
        task_status.started()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._receive_probes)
            while True:
                await self._timer.wait()
                self._send_and_report_path_changes(self._core.tick(trio.current_time()))

    async def _receive_probes(self) -> None:
        while True:
            probes: list[SendVxlanProbe] = []
            for frame in await receive_frames(self._receive_socket, self._config.bridge):
                if decapsulate_tunnel_probe(frame) is None:
                    probes += self._core.handle_frame(frame, trio.current_time())
            self._send_and_report_path_changes(probes)

    def _send_and_report_path_changes(self, probes: Sequence[SendVxlanProbe]) -> None:
        self._send_probes(probes)
        if self._core.broken_path_reasons.keys() != self._reported_broken_peers:
            self._reported_broken_peers = frozenset(self._core.broken_path_reasons)
            self.on_changed()

    def _send_probes(self, probes: Sequence[SendVxlanProbe]) -> None:
        for emit in probes:
            try:
                self._send_sockets[emit.vtep_address.version].sendto(
                    emit.datagram, (str(emit.vtep_address), self._config.port)
                )
            except KeyError:
                self._core.record_send_error(emit, f"this host has no IPv{emit.vtep_address.version}")
            except OSError as exc:
                self._core.record_send_error(emit, f"cannot send VXLAN to {emit.vtep_address}: {exc.strerror}")
        self._timer.reschedule()


def _open_send_socket(family: int) -> socket.socket:
    sender = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    if family == socket.AF_INET:
        sender.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_DONT)
    else:
        sender.setsockopt(socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER, PMTUDISC_DO)
    return sender
