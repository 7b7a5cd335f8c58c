"""Register the directory of host addresses with the router."""

from collections.abc import Callable, Mapping

from weave.addresses import IPAddress
from weave.controllers.component import Feature, Stage
from weave.controllers.router_core import RouterCore
from weave.features.hosts.controller import HostAddressController
from weave.names import PeerName


def build(
    core: RouterCore, protect_addresses: Callable[[Mapping[IPAddress, str]], None]
) -> Feature[HostAddressController]:
    """Build the controller that publishes and stores the IPs of all hosts."""

    def ring_owners() -> set[PeerName]:
        return {owner.peer for view in ([] if core.ipam is None else core.ipam.views()) for owner in view.owners}

    hosts = HostAddressController(
        core.mesh,
        core.local_peer,
        core.settings.bridge,
        targets=core.dial_targets,
        store=core.state_store,
        persister=core.store_writer,
        synced=core.synced,
        ring_owners=ring_owners,
        on_changed=core.endpoint_watch.increment,
        protect_addresses=protect_addresses,
        stop_dialling=core.stop_dialling_removed_host,
    )
    return Feature(name="hosts", stage=Stage.BEFORE_CONTAINERS, controller=hosts, parts=(hosts.component,))
