"""`weave service add --of PROJECT/NAME` translates a workload name to a backend selector."""

import pytest

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import Run
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE

COMPOSE = {"com.docker.compose.project": "shop", "com.docker.compose.service": "web"}


def name_container(router: FakeControl, index: int, *names: str) -> None:
    """Add DNS names to a container of the router's report."""
    endpoint, dns = router.the_report["Endpoints"][index], router.the_report["DNS"]
    entry = {**dns["Entries"][0], "ContainerID": endpoint["ContainerID"]}
    address = endpoint["Addresses"][0].partition("/")[0]
    dns["Entries"] += [{**entry, "Address": address, "Hostname": f"{name}.weave.local."} for name in names]


@pytest.fixture(autouse=True)
def _unlabelled_containers(router: FakeControl) -> None:
    for endpoint in router.the_report["Endpoints"]:
        endpoint["Labels"] = {}


def test_a_compose_service_is_selected_by_its_labels(router: FakeControl, run: Run) -> None:
    router.the_report["Endpoints"][0]["Labels"] = {**COMPOSE, "version": "2"}
    assert run("service", "add", "front", "80", "--of", "shop/web").exit_code == 0
    assert router.services.made["front"]["Of"] == (
        "label:com.docker.compose.project=shop,com.docker.compose.service=web"
    )


@pytest.mark.parametrize("other_names", [(), ("web", "blog-web-1")])
def test_a_compose_service_without_labels_is_selected_by_project_and_service(
    router: FakeControl, run: Run, other_names: tuple[str, ...]
) -> None:
    name_container(router, 0, "web", "shop-web-1")
    name_container(router, 1, *other_names)
    assert run("service", "add", "front", "80", "--of", "shop/web").exit_code == 0
    assert router.services.made["front"]["Of"] == (
        "label:com.docker.compose.project=shop,com.docker.compose.service=web"
    )


def test_the_selector_of_a_pod_includes_its_namespace(router: FakeControl, run: Run) -> None:
    router.the_report["Endpoints"][0]["Labels"] = {POD_NAMESPACE: "shop", POD_NAME: "web-0", "app": "web"}
    assert run("service", "add", "front", "80", "--of", "shop/web").exit_code == 0
    assert router.services.made["front"]["Of"] == f"label:{POD_NAMESPACE}=shop,app=web"


def test_a_workload_that_only_its_namespace_identifies_is_refused(router: FakeControl, run: Run) -> None:
    router.the_report["Endpoints"][0]["Labels"] = {POD_NAMESPACE: "shop", POD_NAME: "web-0"}
    name_container(router, 0, "web")
    done = run("service", "add", "front", "80", "--of", "shop/web")
    assert ("no labels select only shop/web" in done.stderr, router.services.made) == (True, {})


def test_labels_that_select_more_than_the_workload_are_refused(router: FakeControl, run: Run) -> None:
    router.the_report["DNS"] = None
    first, second = router.the_report["Endpoints"]
    first["Labels"] = {POD_NAMESPACE: "shop", POD_NAME: "web-0", "app": "web"}
    second["Labels"] = {POD_NAMESPACE: "shop", POD_NAME: "canary-0", "app": "web"}
    done = run("service", "add", "front", "80", "--of", "shop/web")
    assert ("no labels select only shop/web" in done.stderr, router.services.made) == (True, {})


def test_an_unknown_workload_is_refused(router: FakeControl, run: Run) -> None:
    done = run("service", "add", "front", "80", "--of", "shop/web")
    assert ("no host has a container shop/web" in done.stderr, router.services.made) == (True, {})
