"""The RPC by which a host has its peers probe an address by ARP or NDP."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from weave.controllers.rpc import Body, RpcChannel, call_all_hosts
from weave.hooks import Hook
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.vip.core.reasons import NO_INTERFACE
from weave.traffic.vip.gossip import CHANNEL, decode_vip
from weave.traffic.vip.layer2 import Layer2Announcer
from weave.traffic.vip.limits import WITNESS_TIMEOUT_S
from weave.wire import Plain, expect_bool, expect_bytes


@dataclass(frozen=True, slots=True)
class ProbeResponse:
    """The result of a peer's ARP or NDP probe."""

    is_answered: bool
    """Whether the peer got a reply, or claims the address as a VIP."""
    nic_address: IPAddress | None
    """The peer's own address in the subnet; None if the peer has no usable NIC there."""


class WitnessChannel:
    """Asks peers to probe an address, and probes an address when a peer asks."""

    def __init__(
        self, mesh: MeshService, layer2: Layer2Announcer, is_answered: Callable[[IPAddress], Awaitable[bool]]
    ) -> None:
        """`is_answered` returns whether this host claims a VIP or gets a reply when it probes the VIP."""
        self._layer2 = layer2
        self._is_vip_claimed_or_answered = is_answered
        self.on_probe_requested = Hook[[IPAddress]]()
        """Called with each address that a peer asks this host to probe."""
        self.rpc = RpcChannel(mesh, CHANNEL, self._answer_probe_request)

    async def may_be_in_subnet_of(self, peers: frozenset[PeerName], address: IPAddress) -> bool:
        """Return whether any of these peers may have an interface in the subnet of an address."""
        results, failures = await call_all_hosts(
            {peer: peer for peer in peers},
            lambda peer, _: self.rpc.call(peer, {"address": address.packed}),
            WITNESS_TIMEOUT_S,
        )
        return bool(failures) or any(reply.get("lan") is not False for reply in results.values())

    async def request_probe(self, peer: PeerName, address: IPAddress) -> ProbeResponse:
        """Have a peer probe an address by ARP or NDP. The caller sets the timeout."""
        reply = await self.rpc.call(peer, {"address": address.packed})
        return ProbeResponse(
            expect_bool(reply.get("sees"), "the result of a VIP probe"),
            decode_vip(expect_bytes(reply["ip"], "the address of a NIC", max_len=16)) if "ip" in reply else None,
        )

    async def _answer_probe_request(self, request: Body) -> Mapping[str, Plain]:
        vip = decode_vip(expect_bytes(request.get("address"), "a VIP", max_len=16))
        self.on_probe_requested(vip)
        response: dict[str, Plain] = {
            "sees": await self._is_vip_claimed_or_answered(vip),
            "lan": self._layer2.nic_or_reason(vip) != NO_INTERFACE,
        }
        if (nic := self._layer2.nic(vip)) is not None:
            response["ip"] = nic.address.packed
        return response
