"""A label of a Docker container defines a service in the container's own networks."""

import logging
from collections.abc import Sequence

import pytest

from tests.unit.runtimes.docker.cached import cache_of
from tests.unit.runtimes.docker.labelled_container import CONTAINER, FakeContainers, labelled
from weave.api.address_request import AddressRequest, DynamicIpRequest
from weave.api.traffic.services import LABEL, ServiceSpec, parse_service_label
from weave.controllers.containers.runtime_labels import LabelledServices, labels_for_policy_selectors
from weave.model.addresses import parse_network
from weave.runtimes.docker.service_labels import ServiceLabelController


async def start(label: str) -> list[tuple[ServiceSpec, list[AddressRequest]]]:
    """Start the container twice, and a container of another network; return what was defined."""
    defined: list[tuple[ServiceSpec, list[AddressRequest]]] = []

    async def define(spec: ServiceSpec, requests: Sequence[AddressRequest]) -> None:
        defined.append((spec, list(requests)))

    ServiceLabelController(cache := cache_of(None), LabelledServices(FakeContainers(), define))  # type: ignore[arg-type]
    await cache.on_renamed(labelled(label))
    assert not defined
    for container in (labelled(label), labelled(label), labelled(label, "another network's")):
        await cache.on_started(container)
    return defined


async def test_a_label_defines_a_service_in_each_network_of_the_container() -> None:
    label, networks = "shop 80:8080 http:/health", map(parse_network, ("10.40.1.0/24", "10.40.2.0/24"))
    desired = (parse_service_label(label), list(map(DynamicIpRequest, networks)))
    assert await start(label) == [desired, desired]
    assert desired[0].selects_container((), labels_for_policy_selectors({LABEL: label}))
    assert not desired[0].selects_container((), labels_for_policy_selectors({LABEL: "shop2 80"}))


async def test_mistakes_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        assert await start("shop") == []
    assert "1 to 16 ports" in str(caplog.records[0].__dict__)


async def test_a_label_without_effect_is_a_warning_until_the_container_is_removed() -> None:
    labels = ServiceLabelController(cache := cache_of(None), LabelledServices(FakeContainers(), None))  # type: ignore[arg-type]
    await cache.on_started(labelled("shop"))
    assert "weave.service='shop' of container c0ffeec0ffee has no effect" in labels.warnings()[0].cause
    await cache.on_removed(CONTAINER)
    assert not labels.warnings()


@pytest.mark.parametrize(("one_off", "is_backend"), [("True", False), ("False", True)])
def test_a_container_of_compose_run_is_no_backend(one_off: str, is_backend: bool) -> None:
    labels = labels_for_policy_selectors({LABEL: "shop 80", "com.docker.compose.oneoff": one_off})
    assert labels[LABEL] == "shop", "policies still select the container"
    assert parse_service_label("shop 80").selects_container((), labels) is is_backend
