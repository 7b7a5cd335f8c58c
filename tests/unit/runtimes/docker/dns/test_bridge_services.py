"""The router follows the IPs of the Compose services that are in no weave network."""

from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

from tests.unit.npc.containers import compose
from weave.api.control import ContainerAttachment
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.model.containers.bridge_services import BridgeServices
from weave.model.containers.policy_labels import EGRESS_LABEL
from weave.model.containers.runtime_containers import ContainerDetails
from weave.runtimes.docker.dns.bridge_services import BridgeServiceTracker

IP = ip_address("172.19.0.3")
DB = ContainerDetails(
    container_id="db", name="db", labels=compose("shop/db"), has_own_compose_labels=True, addresses=(IP,)
)
WEB = ContainerAttachment("web", "ethwe0", "02:00:00:00:00:01", (), 1376, None, labels={EGRESS_LABEL: "db"})


async def start_router(
    directory: Path, *containers: ContainerDetails, web: ContainerAttachment = WEB, is_connected: bool = True
) -> BridgeServices:
    async def list_details() -> list[ContainerDetails]:
        return list(containers)

    inventory = RuntimeInventory()
    inventory.detail_sources.subscribe(list_details)
    tracker = BridgeServiceTracker(inventory, lambda: [web], lambda: is_connected, directory / "weave.sock")
    await tracker.reconciler.reconcile_now()
    return inventory.bridge_services


async def test_a_restarted_router_keeps_the_ips_until_docker_answers(tmp_path: Path) -> None:
    assert await start_router(tmp_path, DB) == await start_router(tmp_path, is_connected=False) == (("shop", "db", IP),)
    assert await start_router(tmp_path) == await start_router(tmp_path, is_connected=False) == ()


async def test_attached_containers_and_the_labels_of_an_image_do_not_count(tmp_path: Path) -> None:
    assert not await start_router(tmp_path, replace(DB, container_id="web"), replace(DB, has_own_compose_labels=False))


async def test_a_host_without_policy_labels_tracks_nothing(tmp_path: Path) -> None:
    assert not await start_router(tmp_path, DB, web=replace(WEB, labels={}))
