"""Let containers reach the published ports of their own host when Docker runs with `userland-proxy: false`.

Docker then DNATs such a connection from `docker_gwbridge` back to `docker_gwbridge`, and drops it, because that bridge
forbids traffic between containers. An accept in another table cannot override that drop, so the rule goes into
Docker's chain `DOCKER-USER`, after the operator's rules. Only DNATed connections match, so networks stay isolated.
Docker's nftables backend has no such chain, so it gets a warning instead.
"""

import logging

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.system.commands import first_line, run_program

log = logging.getLogger("weave.docker")

CHAIN = "DOCKER-USER"
RULE = f"-i {DOCKER_GATEWAY} -o {DOCKER_GATEWAY} -m conntrack --ctstate DNAT -j ACCEPT"


def is_userland_proxy_disabled(nat_output: str) -> bool:
    """Return whether Docker's userland proxy is disabled, as indicated by Docker's DNAT of loopback addresses."""
    return any(line.endswith("-j DOCKER") and "127.0.0.0/8" not in line for line in nat_output.splitlines())


async def is_nftables_without_userland_proxy() -> bool:
    """Return whether Docker uses its nftables backend, and DNATs loopback addresses there."""
    done = await run_program(["nft", "list", "chain", "ip", "docker-bridges", "nat-OUTPUT"], b"", None, "install nft")
    return any(b" jump " in line and b"127.0.0.0/8" not in line for line in done.stdout.splitlines())


def hairpin_rule_position(listing: str) -> int | None:
    """Return where to insert the hairpin rule, given the output of `iptables -S`; None if the rule exists."""
    rules = [line for line in listing.splitlines() if line.startswith("-A ")]
    if f"-A {CHAIN} {RULE}" in rules:
        return None
    return len(rules) if rules[-1:] == [f"-A {CHAIN} -j RETURN"] else len(rules) + 1


class HairpinRule:
    """Owns weave's rule in the chain `DOCKER-USER`."""

    def __init__(self, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._has_checked_since_docker_start = False
        self._is_blocked_by_nftables = False
        self._lock = trio.Lock()

    def list_warnings(self) -> list[Finding]:
        """Return a warning if Docker needs the rule, but has no chain for it."""
        return [codes.DOCKER_HAIRPIN_BLOCKED.finding()] if self._is_blocked_by_nftables else []

    async def ensure(self) -> None:
        """Add the hairpin rule if Docker needs it. The check runs once after each start of the router or Docker."""
        async with self._lock:
            if self._has_checked_since_docker_start or not self._is_enabled:
                return
            self._has_checked_since_docker_start = True
            try:
                self._is_blocked_by_nftables = await is_nftables_without_userland_proxy()
                nat_output = await run_iptables("-t nat -S OUTPUT")
                position = (
                    hairpin_rule_position(await run_iptables(f"-S {CHAIN}"))
                    if is_userland_proxy_disabled(nat_output)
                    else None
                )
                if position is not None:
                    await run_iptables(f"-I {CHAIN} {position} {RULE}")
            except EnvironmentFailure as exc:
                log.warning(
                    "cannot add a rule to DOCKER-USER; with userland-proxy=false, containers cannot reach the "
                    "published ports of this host",
                    extra=fields(reason=exc),
                )

    async def recheck_after_docker_restart(self) -> None:
        """Recheck the hairpin rule after Docker restarts, because its settings or the firewall may have changed."""
        if self._has_checked_since_docker_start:
            self._has_checked_since_docker_start = False
            await self.ensure()

    async def remove(self) -> None:
        """Remove the hairpin rule from the chain `DOCKER-USER`, if the rule exists."""
        async with self._lock:
            self._has_checked_since_docker_start = False
            try:
                listing = await run_iptables(f"-S {CHAIN}")
            except EnvironmentFailure:  # without iptables or the chain, there is no rule
                return
            if RULE in listing:
                await run_iptables(f"-D {CHAIN} {RULE}")


async def run_iptables(arguments: str) -> str:
    """Run the same `iptables` as Docker, and return its output."""
    done = await run_program(["iptables", "--wait", *arguments.split()], b"", None, "install iptables")
    if done.returncode:
        raise EnvironmentFailure(f"`iptables {arguments}` failed: {first_line(done.stderr)}")
    return done.stdout.decode(errors="replace")
