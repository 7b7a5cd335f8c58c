"""The mistakes of running one Compose file on several hosts."""

from ipaddress import ip_interface

import pytest

from tests.unit.codes.assertions import assert_replayed
from weave.api.diagnosis.severity import WARNING
from weave.api.monitoring.workloads import identify_workload
from weave.api.traffic.services import ONE_OFF_LABEL
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.controllers.networks.compose import (
    REPLICAS_LABEL,
    digest_compose_service,
    duplicate_volume_findings,
    find_unrelated_services,
)
from weave.model.containers.labels import (
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    HAS_VOLUME,
    LABELS_UNKNOWN,
    MAX_LABELS,
    Labels,
)
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.runtimes.docker.containers.container import parse_container

DB = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "db"}
VOLUME = {"Type": "volume", "Destination": "/data", "RW": True}


def docker_labels(labels: Labels, *mounts: object) -> Labels:
    return labels_for_policy_selectors(
        parse_container({"Id": "c1", "Labels": labels, "Mounts": mounts}).labels_with_volume
    )


def database(host: int, subnet: int = 7, labels: Labels | None = None) -> Endpoint:
    addresses = (ip_interface(f"10.42.{subnet}.{host}/24"),)
    return Endpoint(
        "", addresses, "db", "ethwe0", PeerName(f"h{host}"), docker_labels({**DB, **(labels or {})}, VOLUME)
    )


def test_a_workload_comes_from_the_labels_whatever_the_name_of_the_container() -> None:
    labels = docker_labels({**DB, "com.docker.compose.version": "2"})
    assert labels == DB
    assert identify_workload("c0ffee", ["orders-database"], labels).workload_name == "shop/db"


@pytest.mark.parametrize(("room", "has_project"), [(0, False), (1, False), (2, True), (3, True)])
def test_a_container_without_room_for_its_project_fails_closed(room: int, has_project: bool) -> None:
    own = {f"key{number}": "" for number in range(MAX_LABELS - room - 1)} | {"weave.service": "db"}
    labels = docker_labels(own | DB, VOLUME)
    assert len(labels) <= MAX_LABELS
    assert labels["weave.service"] == "db"
    assert (COMPOSE_PROJECT in labels, LABELS_UNKNOWN in labels) == (has_project, not has_project)


@pytest.mark.parametrize(
    ("mount", "has_volume"),
    [
        (VOLUME, True),
        ({**VOLUME, "Type": "bind"}, True),
        ({**VOLUME, "RW": False}, False),
        ({**VOLUME, "Type": "tmpfs"}, False),
        ({**VOLUME, "Destination": "/tmp/docker.sock"}, False),
        ({**VOLUME, "Destination": "/etc/localtime"}, False),
    ],
)
def test_only_a_writable_mount_at_a_data_path_is_a_volume(mount: object, has_volume: bool) -> None:
    assert (HAS_VOLUME in docker_labels(DB, mount)) is has_volume


def test_a_service_with_a_volume_on_two_hosts_is_reported_once() -> None:
    [finding] = duplicate_volume_findings([database(1), database(2), database(1, 8), database(2, 8)], str)
    assert finding.cause.startswith("shop/db has a volume and runs on h1, h2;")
    assert_replayed("compose-volume-duplicated", WARNING, [finding])


@pytest.mark.parametrize(
    ("second", "is_reported"),
    [
        (database(1), False),
        (database(2, subnet=8), False),
        (database(2, labels={COMPOSE_PROJECT: "blog"}), False),
        (database(2, labels={ONE_OFF_LABEL: "True"}), False),
        (database(2, labels={REPLICAS_LABEL: "2"}), False),
        (database(2, labels={REPLICAS_LABEL: "any"}), False),
        (database(2, labels={REPLICAS_LABEL: "1"}), True),
        (database(2, labels={REPLICAS_LABEL: "many"}), True),
    ],
)
def test_declared_replicas_and_containers_of_other_networks_are_not_reported(
    second: Endpoint, is_reported: bool
) -> None:
    assert bool([*duplicate_volume_findings([database(1), second], str)]) is is_reported


@pytest.mark.parametrize(
    ("config", "image", "image_id", "command", "is_unrelated"),
    [
        ("a", "registry:5000/shop:1", "sha256:11", "serve", False),
        ("b", "registry:5000/shop:2", "sha256:22", "serve --new", False),
        ("b", "sha256:22", "sha256:22", "serve --old", False),
        ("b", "mirror/store:2", "sha256:22", "serve", False),
        ("b", "registry:5000/blog:1", "sha256:22", "nginx", True),
        ("b", "registry:5000/shop:1", "sha256:11", "nginx", True),
    ],
)
def test_a_rolling_image_update_is_not_taken_for_another_project(
    config: str, image: str, image_id: str, command: str, is_unrelated: bool
) -> None:
    local = digest_compose_service("web", "a", "registry:5000/shop:1", "sha256:11", "serve")
    remote = digest_compose_service("web", config, image, image_id, command)
    assert find_unrelated_services([local], [remote]) == ["web"] * is_unrelated
