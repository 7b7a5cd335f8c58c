"""The findings that are derived from the responses of weave-npc."""

import pytest

from weave.api.diagnosis.severity import is_broken
from weave.diagnosis.trace.path import TracedFlow
from weave.diagnosis.trace.policy import _verdict_to_step, npc_status_findings


@pytest.mark.parametrize(("error", "expected"), [("no haproxy", ["http-proxy-down"]), ("", [])])
def test_a_failed_http_proxy_is_reported(error: str, expected: list[str]) -> None:
    status = {"source": {"well": True}, "http": {"trouble": error}}
    assert [finding.code for finding in npc_status_findings(status)] == expected


@pytest.mark.parametrize(
    ("proxy", "command"), [({"http_proxy_error": "no haproxy"}, "weave policy status"), ({}, "weave policy trace")]
)
def test_a_denial_names_a_failed_http_proxy(proxy: dict[str, str], command: str) -> None:
    verdict = {"egress": {"allowed": False, "refused_by": ["default/p"], **proxy}}
    denial = _verdict_to_step(verdict, "egress", TracedFlow("tcp", 80), "web db tcp/80")
    assert (denial.code, is_broken(denial), "no haproxy" in denial.cause) == ("policy-denies", True, bool(proxy))
    assert denial.fix_command.startswith(command)
