"""Register replacements with the router."""

from weave.api.report import FeatureRows
from weave.controllers.component import Component
from weave.controllers.router_core import RouterCore
from weave.model.containers.runtime_containers import Unready
from weave.runtimes.docker.controller import DockerIntegration
from weave.runtimes.docker.replacement import routes
from weave.runtimes.docker.replacement.controller import ReplacementController
from weave.runtimes.docker.replacement.handover import Handover
from weave.runtimes.docker.replacement.hold import HoldRegistry
from weave.runtimes.docker.replacement.switch import Environment
from weave.traffic.services.controller import ServiceController


def build_replacements(core: RouterCore, docker: DockerIntegration, services: ServiceController) -> Component:
    """Build the component."""
    handover = Handover(core.containers, core.networks)
    environment = Environment(
        daemon=docker.daemon,
        cache=docker.cache,
        handover=handover,
        report_rows=core.component_registry.report_rows,
        expedite_health_checks=services.backends.expedite_health_checks,
        read_check_results=services.backends.tracker.read_check_results,
        list_remote_endpoints=core.link_manager.endpoints,
    )
    holds = HoldRegistry(core.state_store, handover, core.name_registrar, core.runtime_inventory)
    docker.ipam_driver.on_address_wanted.subscribe(holds.release_ip)

    def set_standby(containers: frozenset[str]) -> None:
        core.runtime_inventory.set_unready_containers("replacements", dict.fromkeys(containers, Unready.STANDBY))

    controller = ReplacementController(environment, core.state_store, holds, set_standby)
    return Component(
        name="replacements",
        restore_state=controller.load,
        tasks=(controller.run,),
        api_operations=routes.api_operations(controller),
        report_rows=lambda: FeatureRows(
            Replacements=controller.list_reports(),
            PermanentIPs=handover.list_permanent_ips(),
            PendingIPs={name: [*map(str, ips)] for name, ips in controller.claims.pending.items()},
        ),
    )
