"""What `weave policy apply` says about the hosts that do not enforce a change."""

import pytest

from weave.api.policy_set import EnforcementReport, EnforcementState
from weave.cli.policy.network_set import warn_of_unenforced_denials


@pytest.mark.parametrize("state", [EnforcementState.ENFORCED, EnforcementState.UNREACHABLE])
def test_a_denial_is_not_promised_for_an_unreachable_host(
    state: EnforcementState, capsys: pytest.CaptureFixture[str]
) -> None:
    report: EnforcementReport = {"Version": 1, "Hosts": [{"Name": "h3", "Local": False, "State": state, "Reason": ""}]}
    warn_of_unenforced_denials(report, ["shop/agent"])
    has_warning = "--deny shop/agent is not in force for the containers on h3" in capsys.readouterr().err
    assert has_warning == (state is EnforcementState.UNREACHABLE)
