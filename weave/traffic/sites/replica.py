"""This host's replica of the two gossip channels of sites. Every router has it, even if the feature is not loaded."""

from collections import Counter

from store import Store
from weave.controllers.component import Component
from weave.controllers.lww import LwwMap, PerPeerMap
from weave.controllers.replicated import GossipTable, ReplicatedMap
from weave.hooks import Hook
from weave.mesh.service import MeshService
from weave.model.names import PeerName
from weave.traffic.sites.gossip import CONTAINERS, SETTINGS, Arguments, SettingKey, SiteContainer


class SiteReplica:
    """Stores the settings and the containers of all hosts, and publishes those of this host."""

    def __init__(self, mesh: MeshService, local_peer: PeerName, store: Store) -> None:
        self.on_settings_changed = Hook[[]]()
        self.on_containers_changed = Hook[[]]()
        self.settings = LwwMap[SettingKey, Arguments]()
        self.containers = PerPeerMap[str, SiteContainer]()
        self.setting_writer = ReplicatedMap(
            mesh, local_peer, store, SETTINGS, self.settings, lambda _keys: self.on_settings_changed()
        )
        self.container_writer = GossipTable(
            mesh, local_peer, CONTAINERS, self.containers, lambda _keys: self.on_containers_changed()
        )

    @property
    def component(self) -> Component:
        """Return the gossip handlers."""
        writers = (self.setting_writer, self.container_writer)
        return Component(
            name="site replica",
            gossip_handlers={
                SETTINGS.channel: self.setting_writer.receive,
                CONTAINERS.channel: self.container_writer.receive,
            },
            rejected_message_counts=lambda: (
                +Counter({"malformed site": sum(writer.invalid_entry_count for writer in writers)})
            ),
        )
