"""Track a pending policy change, which the router rolls back unless this process confirms it."""

import time
from http import HTTPStatus
from queue import Empty, SimpleQueue
from threading import Thread
from typing import cast

from weave.api.client import Client, Refused, Unreachable
from weave.api.policy_change import PolicyChange, PolicyChangeReport, encode_policy_change
from weave.api.policy_set import EnforcementReport
from weave.cli.common import router_client
from weave.cli.policy.network_set import fetch_enforcement
from weave.errors import EnvironmentFailure

CONFIRM_S = 10
"""How long after the end of the watch the change may still be confirmed."""
RESPONSE_TIMEOUT_S = 40.0
"""The timeout of a long poll. The router responds after 20 s if nothing has happened."""
RETRY_S = 0.5


class EnforcementQuery:
    """Asks the router in the background which hosts enforce the set, so that denials are watched in the meantime."""

    def __init__(self) -> None:
        self.report: EnforcementReport | None = None
        Thread(target=self._ask_until_answered, daemon=True, args=(router_client(),)).start()

    def _ask_until_answered(self, router: Client) -> None:
        while self.report is None:
            try:
                self.report = fetch_enforcement(router)
            except Unreachable, Refused:  # the router is restarting
                time.sleep(RETRY_S)


class PendingPolicyChange:
    """A policy change that is applied but not yet confirmed.

    This object keeps a long-poll request open, so that the router notices if the CLI process dies.
    """

    def __init__(self, router: Client, name: str) -> None:
        self._router = router
        self._change_id = name
        self._applied_at = time.monotonic()
        self._report_queue: SimpleQueue[PolicyChangeReport] = SimpleQueue()
        self._latest_report: PolicyChangeReport | None = None
        Thread(target=self._poll_until_finished, daemon=True).start()

    @property
    def age_s(self) -> float:
        """Return the time since the policy change was applied."""
        return time.monotonic() - self._applied_at

    def wait_for_rollback(self, wait_s: float) -> bool:
        """Wait up to `wait_s` seconds; return whether the router has rolled back the policy change."""
        try:
            self._latest_report = self._report_queue.get(timeout=wait_s)
        except Empty:
            return False
        return True

    def confirm_or_roll_back(self, *, keep: bool) -> PolicyChangeReport:
        """Confirm the policy change if `keep` is true, otherwise roll it back; return the outcome.

        If the router has already rolled the change back, only return that outcome.
        """
        if self._latest_report is not None:
            return self._latest_report
        deadline = time.monotonic() + CONFIRM_S
        while True:
            try:
                return self._call_policy_change_api("POST" if keep else "DELETE")
            except Unreachable as exc:
                if time.monotonic() > deadline:
                    raise EnvironmentFailure(
                        f"{exc}. The new policies are still applied; the router rolls them back "
                        "when it is running again"
                    ) from exc
                time.sleep(RETRY_S)

    def _poll_until_finished(self) -> None:
        """Poll the router until the policy change is confirmed or rolled back. Keep polling if the router restarts."""
        while True:
            try:
                report = self._call_policy_change_api("GET")
            except Unreachable:
                time.sleep(RETRY_S)
                continue
            except Refused as exc:
                if exc.status != HTTPStatus.NOT_FOUND:  # the router is still starting
                    time.sleep(RETRY_S)
                    continue
                report = {"State": "taken back", "Reason": str(exc)}
            if report["State"] != "watched":
                self._report_queue.put(report)
                return

    def _call_policy_change_api(self, method: str) -> PolicyChangeReport:
        report = self._router.request_json(method, "policy", "change", self._change_id, timeout_s=RESPONSE_TIMEOUT_S)
        return cast(PolicyChangeReport, report)


def start_policy_change(router: Client, change: PolicyChange) -> PendingPolicyChange:
    """Ask the router to apply new policies; return the object that confirms or rolls back this change."""
    body = encode_policy_change(change)
    response = cast(
        dict[str, str], router.request_json("PUT", "policy", "change", body=body, timeout_s=RESPONSE_TIMEOUT_S)
    )
    return PendingPolicyChange(router, response["Change"])
