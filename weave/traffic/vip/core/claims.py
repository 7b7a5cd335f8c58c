"""The claims of all hosts for each VIP, and each host's MACs and drain flag, from the gossip channel `outside`."""

from collections.abc import Callable, Collection, Mapping, Sequence

from weave.controllers.lww import PerPeerMap
from weave.controllers.replicated import GossipTable
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.vip.core.election import VipClaim
from weave.traffic.vip.gossip import CLAIMS, HOST_KEY, HOSTS, HostGossipEntry


class VipClaimTable:
    """Gossips this host's MACs and its claims in the VIP election, and stores the MACs and claims of its peers."""

    def __init__(self, mesh: MeshService, me: PeerName, on_changed: Callable[[], None]) -> None:
        self._local_peer = me
        self._on_changed = on_changed
        self._claims = PerPeerMap[IPAddress, VipClaim]()
        self._host_entries = PerPeerMap[bytes, HostGossipEntry]()
        self._claim_gossip = GossipTable(mesh, me, CLAIMS, self._claims, self._claims_changed)
        self._host_gossip = GossipTable(mesh, me, HOSTS, self._host_entries, self._host_entries_changed)
        self.peer_by_mac: Mapping[str, PeerName] = {}
        """The host that has an interface with each MAC."""
        self._ever_owned_vips: set[IPAddress] = set()

    @property
    def invalid_entry_count(self) -> int:
        """Return the number of invalid gossip entries received."""
        return self._claim_gossip.invalid_entry_count + self._host_gossip.invalid_entry_count

    def claims_for(self, vip: IPAddress) -> Mapping[PeerName, VipClaim]:
        """Return the claims for a VIP, by host."""
        return self._claims.entries_by_peer(vip)

    def local_claim(self, vip: IPAddress) -> VipClaim:
        """Return this host's claim for a VIP."""
        return self.claims_for(vip).get(self._local_peer, VipClaim())

    def claimed_vips(self) -> Collection[IPAddress]:
        """Return the VIPs for which this host has published a claim."""
        return self._claims.published_by(self._local_peer).keys()

    def is_claimed(self, vip: IPAddress) -> bool:
        """Return whether any peer owns a VIP, has owned it, or is acquiring it."""
        return vip in self._ever_owned_vips or any(claim.term for claim in self.claims_for(vip).values())

    def drained_peers(self) -> list[PeerName]:
        """Return the hosts that are drained."""
        return [peer for peer, host in self._host_entries.entries_by_peer(HOST_KEY).items() if host.is_drained]

    def receive(self, changes: Sequence[ChannelChange]) -> None:
        """Merge the VIP claims, MACs and drain flags that peers have gossiped."""
        self._host_gossip.receive([change for change in changes if change.key == HOST_KEY])
        self._claim_gossip.receive([change for change in changes if change.key != HOST_KEY])

    def publish(self, vip: IPAddress, claim: VipClaim | None) -> None:
        """Publish this host's claim if it has changed. None withdraws the claim."""
        self._claim_gossip.publish(vip, claim)

    def publish_host_entry(self, entry: HostGossipEntry) -> None:
        """Publish this host's MACs and drain flag if they have changed."""
        self._host_gossip.publish(HOST_KEY, entry)

    def _host_entries_changed(self, _keys: Sequence[bytes]) -> None:
        hosts = sorted(self._host_entries.entries_by_peer(HOST_KEY).items(), reverse=True)
        self.peer_by_mac = {mac: peer for peer, host in hosts for mac in host.macs}
        self._on_changed()

    def _claims_changed(self, vips: Sequence[IPAddress]) -> None:
        self._ever_owned_vips.update(
            vip for vip in vips if any(claim.is_owner for claim in self.claims_for(vip).values())
        )
        self._on_changed()
