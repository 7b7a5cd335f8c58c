"""Register the controller of guest bridges with the router."""

from weave.controllers.component import Component, Stage
from weave.controllers.router_core import RouterCore
from weave.features.guest_bridges.controller import GuestBridgeController


def build(core: RouterCore) -> Component:
    """Build the controller, which must see the bridges before a container or weave-npc turns on br_netfilter."""
    controller = GuestBridgeController(core.settings, core.datapath.host_firewall)
    return Component(name="guest bridges", stage=Stage.BEFORE_CONTAINERS, parts=(controller.component,))
