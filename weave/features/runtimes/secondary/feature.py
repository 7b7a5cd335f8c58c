"""Register secondary networks with the router."""

from collections.abc import Mapping
from dataclasses import dataclass

from weave.controllers.cni.server import CniPlugin
from weave.controllers.component import Feature
from weave.controllers.router_core import RouterCore
from weave.features.runtimes.secondary.controller import SecondaryInterfaceController
from weave.features.runtimes.secondary.pod_plugin import PodCniPlugin
from weave.features.runtimes.secondary.pods import PodNetworkSelectionStore
from weave.net import use_gateways
from weave.net.containers.secondary_links import SecondaryInterfaceManager


@dataclass(frozen=True, slots=True)
class SecondaryNetworks:
    """The controllers of secondary networks."""

    interfaces: SecondaryInterfaceController
    pods: PodNetworkSelectionStore
    cni_plugins: Mapping[str, CniPlugin]
    """The router's CNI plugins, of which `weave-net` also adds a pod's secondary interfaces."""


def build(core: RouterCore) -> Feature[SecondaryNetworks]:
    """Build the controllers of the secondary interfaces of containers and pods."""
    settings = core.settings
    plugins = core.build_cni_plugins()
    pods = PodNetworkSelectionStore(core.state_store, settings.nickname, expects_agent=settings.expect_agent)
    interfaces = SecondaryInterfaceController(
        core.state_store,
        plugins,
        use_gateways,
        settings.socket,
        SecondaryInterfaceManager(),
        settings.plugin_mount_namespace,
    )
    pod_plugin = PodCniPlugin(plugins["weave-net"], interfaces, pods)
    return Feature(
        name="secondary networks",
        controller=SecondaryNetworks(interfaces, pods, {**plugins, "weave-net": pod_plugin}),
        parts=(interfaces.component, pods.component),
    )
