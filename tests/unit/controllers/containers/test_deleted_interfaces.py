"""A running container that has lost its interface is reported until it exits, is detached or is attached again."""

import os
from dataclasses import replace
from ipaddress import ip_interface
from pathlib import Path

import pytest

from tests.unit.codes.assertions import assert_replayed
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import ContainerRef
from weave.api.diagnosis.severity import BROKEN
from weave.controllers.containers.deleted_interfaces import DeletedInterfaceTracker

APP = ContainerAttachment(
    "c0ffee",
    "ethwe0",
    "",
    (ip_interface("10.40.1.2/24"),),
    1450,
    Path(f"/proc/{os.getpid()}/ns/net"),
    fqdns=("app.weave.local.",),
    network="docker:1",
)


def texts(lost: DeletedInterfaceTracker, *attached: ContainerAttachment) -> list[str]:
    return [item.text for item in lost.findings(attached, ())]


@pytest.fixture
def lost() -> DeletedInterfaceTracker:
    made = DeletedInterfaceTracker()
    made.add(APP)
    return made


def test_a_container_of_a_runtime_is_reported(lost: DeletedInterfaceTracker) -> None:
    assert_replayed("runtime-interface-lost", BROKEN, lost.findings((), ()))
    assert texts(lost) == [
        "app has lost its interface ethwe0 and is no longer attached (it had 10.40.1.2); restart "
        "the container, so that its runtime attaches it again"
    ]


def test_the_loss_is_reported_before_garbage_collection() -> None:
    [found] = DeletedInterfaceTracker().findings((), [replace(APP, network=None)])
    assert found.fix_command == "weave attach c0ffee"
    assert_replayed("interface-lost", BROKEN, [found])
    assert found.container == ContainerRef("c0ffee", "app")


def test_only_an_interface_in_the_same_network_replaces_the_lost_interface(lost: DeletedInterfaceTracker) -> None:
    assert texts(lost, replace(APP, interface="ethweb0", addresses=(ip_interface("10.40.2.2/24"),)))
    assert not texts(lost, replace(APP, interface="ethweb0", addresses=(ip_interface("10.40.1.9/24"),)))


def test_a_disconnected_container_is_forgotten(lost: DeletedInterfaceTracker) -> None:
    lost.forget_interfaces_of(network="docker:2")
    assert texts(lost)
    lost.forget_interfaces_of(network="docker:1")
    assert not texts(lost)


def test_a_container_that_has_exited_is_not_reported(tmp_path: Path) -> None:
    lost, netns = DeletedInterfaceTracker(), tmp_path / "netns"
    netns.touch()
    lost.add(replace(APP, netns=netns))
    netns.unlink()
    assert not texts(lost)
