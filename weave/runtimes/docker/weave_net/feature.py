"""Register the support for Weave Net's containers with the router."""

from weave.api import codes
from weave.controllers.component import Component, Stage
from weave.controllers.router_core import RouterCore
from weave.runtimes.docker.controller import DockerIntegration
from weave.runtimes.docker.weave_net.containers import WeaveNetContainers
from weave.runtimes.docker.weave_net.dns import DockerBridgeDns, read_docker_bridge_ips


def build_weave_net_component(core: RouterCore, docker: DockerIntegration) -> Component:
    """Build the check of Weave Net's containers, and their name server."""
    settings = core.settings
    containers = WeaveNetContainers(
        core.state_store, docker.daemon, docker.cache, core.containers.attachments, read_docker_bridge_ips
    )
    docker.cache.on_changed.subscribe(containers.reconciler.trigger)
    core.runtime_inventory.failure_sources.subscribe(containers.list_findings)
    name_server = []
    if not (settings.no_dns or settings.no_weave_net_dns):
        dns = DockerBridgeDns(core.name_registrar.record_store, settings.resolv_conf, core.datapath.host_firewall)
        containers.on_dns_address_found.subscribe(dns.enable)
        name_server = [
            Component(
                name="DNS on Docker's bridge",
                tasks=(dns.run,),
                report_rows=dns.report_rows,
                warnings=codes.DNS_NOT_LISTENING.make_warnings_callback(dns.list_errors),
            )
        ]
    return Component(
        name="containers of Weave Net",
        stage=Stage.BEFORE_CONTAINERS,  # before the first write to the host's firewall, which would lack the DNS rules
        parts=name_server,
        restore_state=containers.restore_state,
        tasks=(containers.reconciler.run,),
        on_containers_changed=containers.reconciler.trigger,
    )
