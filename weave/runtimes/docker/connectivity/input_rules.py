"""Find the published ports that the host's INPUT rules restrict for IPv6 clients."""

from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, suppress
from math import inf

import trio

from weave.model.containers.runtime_containers import PublishedPort
from weave.netlink.codec import KernelReply, MalformedNetlink
from weave.netlink.netfilter.nftables import changed_table_name
from weave.nft.foreign.evaluator import HookPoint, TracedPacket, may_drop
from weave.nft.foreign.reader import read_ruleset
from weave.nft.foreign.ruleset import WEAVE_PREFIX, FirewallRuleset
from weave.nft.kernel import host_nftables
from weave.runtimes.docker.connectivity.forwarding import list_uplinks
from weave.runtimes.docker.connectivity.state import ANY_IPV6

RESYNC_S = 30.0
"""The kernel does not report the changes of iptables-legacy."""


def is_restricted(rules: FirewallRuleset, uplinks: Collection[str], port: PublishedPort) -> bool:
    """Return whether the input hook may drop the connection of any IPv6 client to a port, or that is unknown."""
    packet = TracedPacket(port.protocol, port.host_port, ANY_IPV6, port.host_ip or ANY_IPV6)
    return not uplinks or any(
        may_drop(rules, packet, HookPoint(("ip6", "inet"), "input", uplink)) for uplink in uplinks
    )


class InputRules:
    """Caches the host's firewall rules, and the verdict for each port."""

    def __init__(self, bridge: str, on_changed: Callable[[], None]) -> None:
        self._bridge = bridge
        self._on_changed = on_changed
        self._reading = (FirewallRuleset(), frozenset[str]())
        self._read_at = -inf
        self._changed_at = -inf
        self._verdicts: dict[PublishedPort, bool] = {}

    def watch(self) -> AbstractContextManager[None]:
        """Detect the changes of nftables and iptables-nft during the `with` block."""
        return host_nftables().subscribe(self._handle_notifications)

    async def find_restricted(self, ports: Collection[PublishedPort]) -> set[PublishedPort]:
        """Return the restricted ports; raise `EnvironmentFailure` if the rules cannot be read."""
        now = trio.current_time()
        if ports and self._read_at <= max(self._changed_at, now - RESYNC_S):
            reading = (await trio.to_thread.run_sync(read_ruleset), list_uplinks(self._bridge))
            self._read_at = now
            if reading != self._reading:
                self._reading = reading
                self._verdicts = {}
        if self._verdicts.keys() != set(ports):
            self._verdicts = await trio.to_thread.run_sync(
                lambda: {port: is_restricted(*self._reading, port) for port in ports}
            )
        return {port for port in ports if self._verdicts[port]}

    def _handle_notifications(self, notifications: Sequence[KernelReply] | None) -> None:
        with suppress(MalformedNetlink):
            tables = filter(None, map(changed_table_name, notifications or ()))
            if notifications is not None and all(table.startswith(WEAVE_PREFIX) for table in tables):
                return
        self._changed_at = trio.current_time()
        if self._verdicts:
            self._on_changed()
