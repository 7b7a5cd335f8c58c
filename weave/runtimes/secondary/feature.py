"""Register secondary networks with the router."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from weave.controllers.cni.server import CniPlugin
from weave.controllers.component import Component, Feature
from weave.controllers.router_core import MASQUERADE_DEBOUNCE_S, RouterCore
from weave.net.containers.gateway import use_gateways
from weave.net.containers.secondary_links import SecondaryInterfaceManager
from weave.runtimes.secondary.controller import SecondaryInterfaceController
from weave.runtimes.secondary.pod_plugin import PodCniPlugin
from weave.runtimes.secondary.pods import PodNetworkSelectionStore
from weave.system.reconciler import Reconciler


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
        parts=(interfaces.component, pods.component, _build_pod_source_component(core)),
    )


def _build_pod_source_component(core: RouterCore) -> Component:
    """Keep the source IP of connections between pods. Without Kubernetes, the only pass removes any former rules."""
    is_kubernetes_node = core.settings.expect_agent
    reconciler = Reconciler(
        "pod-sources",
        partial(core.datapath.set_preserve_pod_ips, wanted=is_kubernetes_node),
        impact="new pods cannot reach themselves through a service",
        debounce_s=MASQUERADE_DEBOUNCE_S,
    )
    return Component(
        name="pod sources",
        tasks=(reconciler.run,),
        on_containers_changed=reconciler.trigger if is_kubernetes_node else None,
    )
