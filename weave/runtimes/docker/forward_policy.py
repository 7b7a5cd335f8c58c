"""Set the FORWARD policy to DROP. Docker skips this step if weave has already enabled IP forwarding.

Docker sets that policy only when Docker itself enables IP forwarding. After `weave expose` or for a VIP, the router
may enable forwarding before Docker does, at boot. Without the policy, Docker before version 28 leaves unpublished ports
open to the LAN.
"""

import logging
from collections.abc import Awaitable, Callable

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.runtimes.docker.hairpin import run_iptables

log = logging.getLogger("weave.docker")


class ForwardPolicyManager:
    """Sets the policy of the iptables FORWARD chain on behalf of Docker.

    Once Docker has started, the policy is never set again, so that an operator's later change is kept.
    """

    def __init__(self, is_needed: Callable[[], bool], iptables: Callable[[str], Awaitable[str]] = run_iptables) -> None:
        """`is_needed` returns whether this router has enabled IP forwarding and may change the host's firewall."""
        self._needs_drop_policy = is_needed
        self._run_iptables = iptables
        self._has_set_drop_policy = False
        self._has_handled_docker_start = False

    async def set_drop_before_docker_starts(self) -> None:
        """Set the FORWARD policy to DROP, if needed, before Docker starts its containers at boot."""
        try:
            if self._needs_drop_policy() and "-P FORWARD ACCEPT" in await self._list_forward_rules():
                await self._set_policy("DROP")
                self._has_set_drop_policy = True
        except EnvironmentFailure as exc:
            log.warning("cannot set the iptables FORWARD policy to DROP before Docker starts", extra=fields(reason=exc))

    async def on_docker_started(self) -> None:
        """Set the FORWARD policy to DROP if Docker manages iptables; otherwise undo this router's earlier DROP.

        Raise `EnvironmentFailure` if iptables fails.
        """
        if self._has_handled_docker_start or not self._needs_drop_policy():
            return
        rules = await self._list_forward_rules()
        if "-A FORWARD -j DOCKER-USER" not in rules:
            if self._has_set_drop_policy:
                await self._set_policy("ACCEPT")
        elif "-P FORWARD ACCEPT" in rules:
            await self._set_policy("DROP")
        self._has_handled_docker_start = True

    async def _list_forward_rules(self) -> list[str]:
        return (await self._run_iptables("-S FORWARD")).splitlines()

    async def _set_policy(self, policy: str) -> None:
        await self._run_iptables(f"-P FORWARD {policy}")
        log.info(
            "changed the iptables FORWARD policy, because Docker does not set it to DROP when IP forwarding is "
            "already on",
            extra=fields(policy=policy),
        )
