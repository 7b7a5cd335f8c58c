"""A container that Docker starts at boot is closed until it is identified, if any container has a policy label."""

from store import MemoryStore
from weave.features.runtimes.docker.driver.policy_labels import PolicyLabelRecord
from weave.model.labels import LABELS_UNKNOWN
from weave.model.policy_labels import ALLOW_LABEL, EGRESS_LABEL

UNKNOWN = {LABELS_UNKNOWN: "true"}


async def test_a_policy_label_is_remembered_until_its_last_container_is_removed() -> None:
    store = MemoryStore()
    await PolicyLabelRecord(store).add({ALLOW_LABEL: "web:80"})
    after_boot = PolicyLabelRecord(store)
    assert await after_boot.read_provisional_labels() == {**UNKNOWN, ALLOW_LABEL: ""}
    await after_boot.replace([{"app": "web"}, {EGRESS_LABEL: "db"}])
    assert await after_boot.read_provisional_labels() == {**UNKNOWN, EGRESS_LABEL: ""}
    await after_boot.replace([])
    assert await after_boot.read_provisional_labels() == UNKNOWN
