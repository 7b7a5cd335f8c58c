"""Services whose connections are refused."""

import pytest

from tests.unit.api.fake import SERVICE
from weave.api.services import BackendReport
from weave.features.diagnosis.findings.services import START_S, service_findings


def backend(state: str, reason: str = "", host: str = "h2") -> BackendReport:
    return {**SERVICE["Backends"][0], "State": state, "Reason": reason, "NickName": host}


@pytest.mark.parametrize(("backends", "seconds", "state"), [
    ([backend("up")], 0, None), ([backend("down"), backend("up")], 0, None),
    ([], 1, None), ([backend("starting", "connection refused")], 1, None),
    ([], START_S, "doubt"), ([backend("starting")], START_S, "broken"),
    ([backend("down", "no HTTP response")], 1, "broken"), ([backend("unreachable")], 1, "broken"),
])
def test_a_service_needs_a_container_that_is_up(backends: list[BackendReport], seconds: float,
                                                state: str | None) -> None:
    found = list(service_findings([{**SERVICE, "Backends": backends, "SecondsDown": seconds}]))
    assert [item["State"] for item in found] == ([] if state is None else [state])


def test_the_finding_names_what_to_start() -> None:
    empty = {**SERVICE, "Backends": [], "SecondsDown": START_S}
    assert [item["Text"] for members in ("web", "label:app=web,tier=front")
            for item in service_findings([{**empty, "Of": members}])] == [
        f"the service front has no backends, so it refuses connections; start containers {text}, or remove the "
                "service: `weave service rm front`" for text in (
            "named web", "labelled app=web,tier=front")]


def test_the_finding_explains_why_no_backend_is_ready() -> None:
    backends = [backend("down", "connection refused"), backend("starting", "connection refused"),
                backend("unreachable", host="h3")]
    [found] = service_findings([{**SERVICE, "Backends": backends}])
    assert found["Seen"] == "connection refused (2), h3 is not reachable (1)"
