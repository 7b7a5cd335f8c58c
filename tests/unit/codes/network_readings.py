"""Build the readings of plain `weave check`."""

from typing import Any

from tests.unit.codes.simulated_hosts import Change, h1, npc
from tests.unit.diagnosis import test_mesh
from weave.api.report import LinkCondition
from weave.model.containers.runtime_containers import ContainerNetworking, RuntimeContainer

MAC, OTHER_MAC = "52:54:00:00:00:01", "52:54:00:00:00:02"
DENIAL = {"allowed": False, "refused_by": ["default/db"]}
INGRESS_DENIED = npc(kernel={"ingress": DENIAL})._replace(places=["h2"])


def link(*conditions: LinkCondition, **changes: object) -> Change:
    return h1(edit_report=test_mesh.link(Codes=list(conditions), **changes))


def runtime(*containers: RuntimeContainer) -> Change:
    return h1(runtime_containers=containers)


def container(name: str, labels: dict[str, str] | None = None, **networking: Any) -> RuntimeContainer:
    return RuntimeContainer(name, name, labels or {}, ContainerNetworking(**networking))
