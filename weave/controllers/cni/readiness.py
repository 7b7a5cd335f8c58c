"""Check whether the router is ready for CNI ADD. Runtimes poll readiness with STATUS every few seconds."""

from collections.abc import Callable

import trio

from weave.cni.errors import CniError, ErrorCode
from weave.controllers.containers.ips.addresses import AddressManager

PRIME_DEADLINE_S = 2.0
"""The check also starts the initial allocation of an unused range, so a later check succeeds."""


class CniAddPreconditions:
    """Checks the preconditions of CNI ADD."""

    def __init__(
        self, address_manager: AddressManager, problem: Callable[[], str | None], is_guarded: Callable[[], bool]
    ) -> None:
        """Create the readiness check from two callbacks.

        `problem` returns the current datapath error, if any. `is_guarded` returns False while network policy is
        required but not yet loaded.
        """
        self._address_manager = address_manager
        self._get_not_ready_reason = problem
        self._is_policy_enforced = is_guarded

    def require_policy_enforced(self, code: ErrorCode) -> None:
        """Raise `CniError` with `code` if network policy is expected but not yet loaded in the kernel.

        It is not enough to install weave's CNI configuration file only after the policy is loaded: after a reboot, the
        file already exists, so the runtime calls weave immediately.
        """
        if not self._is_policy_enforced():
            raise CniError(
                code,
                "the router runs with --expect-npc, but the policy controller has no rules in the "
                "kernel yet; check that weave-npc runs",
            )

    async def require_ready(self, *, allocates: bool) -> None:
        """Raise `CniError` with the reason if the router is not ready for CNI ADD."""
        problem = self._get_not_ready_reason()
        if problem is not None:
            raise CniError(ErrorCode.UNAVAILABLE, problem)
        if not allocates or not self._address_manager.has_ipam_range:
            return
        with trio.move_on_after(PRIME_DEADLINE_S):
            await self._address_manager.ipam.prime()
            return
        raise CniError(
            ErrorCode.UNAVAILABLE,
            "cannot allocate IPs yet: too few of the initial peers are connected to "
            "agree how to divide the IPAM range; see `weave status ipam`",
        )
