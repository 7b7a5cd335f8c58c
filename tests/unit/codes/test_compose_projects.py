"""`weave check CLIENT NAME` between Compose projects (see `simulated_hosts`)."""

import pytest

from tests.unit.codes.assertions import assert_checked
from tests.unit.codes.simulated_hosts import H2, Change, everywhere, run_check
from weave.api.diagnosis.severity import WARNING
from weave.api.report import Report
from weave.model.containers.labels import COMPOSE_PROJECT


def projects(**project_by_container: str) -> Change:
    def set_labels(report: Report) -> None:
        for endpoint in report["Endpoints"]:
            if project := project_by_container.get(endpoint["ContainerID"]):
                endpoint["Labels"] = {COMPOSE_PROJECT: project}

    return everywhere(edit_report=set_labels)


@pytest.mark.parametrize("command", ["c1 c2 80", "c2 c1 80"], ids=["local client", "remote client"])
def test_a_name_that_resolves_to_another_project_is_a_warning(command: str) -> None:
    assert_checked("dns-other-project", WARNING, run_check(command, projects(c1="shop", c2="wiki")))


@pytest.mark.parametrize(
    ("destination", "change"),
    [
        pytest.param("c2", projects(c1="shop", c2="shop"), id="same project"),
        pytest.param("c2", projects(c1="shop"), id="server without project"),
        pytest.param("c2", projects(c2="wiki"), id="client without project"),
        pytest.param("c2", projects(c1="shop", c2="c2"), id="name of the project"),
        pytest.param(H2.container_ip, projects(c1="shop", c2="wiki"), id="address"),
    ],
)
def test_an_unambiguous_destination_causes_no_finding(destination: str, change: Change) -> None:
    assert run_check(f"c1 {destination} 80", change)["Findings"] == []
