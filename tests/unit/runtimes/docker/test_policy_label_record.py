"""A container that Docker starts at boot is closed until it is identified, if any container has a policy label."""

from store import MemoryStore
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.model.containers.policy_labels import ALLOW_LABEL, EGRESS_LABEL
from weave.runtimes.docker.driver.policy_labels import PolicyLabelRecord

UNKNOWN = {LABELS_UNKNOWN: "true"}
CLOSED = {**UNKNOWN, ALLOW_LABEL: "", EGRESS_LABEL: ""}


async def test_a_policy_label_is_remembered_until_its_last_container_is_removed() -> None:
    store = MemoryStore()
    await PolicyLabelRecord(store).add({ALLOW_LABEL: "web:80"})
    after_boot = PolicyLabelRecord(store)
    assert await after_boot.choose_provisional(is_docker_starting=True) == {**UNKNOWN, ALLOW_LABEL: ""}
    await after_boot.replace([{"app": "web"}, {EGRESS_LABEL: "db"}])
    assert await after_boot.choose_provisional(is_docker_starting=True) == {**UNKNOWN, EGRESS_LABEL: ""}
    await after_boot.replace([])
    assert await after_boot.choose_provisional(is_docker_starting=True) == UNKNOWN


async def test_a_container_that_was_never_identified_is_closed_at_the_next_boot_too() -> None:
    store = MemoryStore()
    assert await PolicyLabelRecord(store).choose_provisional(is_docker_starting=False) == CLOSED
    assert await PolicyLabelRecord(store).choose_provisional(is_docker_starting=True) == CLOSED


async def test_a_new_or_restored_state_file_stands_in_only_after_a_resync() -> None:
    record = PolicyLabelRecord(MemoryStore(), is_outdated=True)
    assert await record.choose_provisional(is_docker_starting=True) == CLOSED
    await record.replace([])
    assert await record.choose_provisional(is_docker_starting=True) == UNKNOWN
