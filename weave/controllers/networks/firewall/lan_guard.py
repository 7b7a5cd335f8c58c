"""Keep containers from routing into the LAN of a host that forwards for `--via` or `--publish`.

Such a host has IP forwarding on, and its firewall accepts the container subnets. The table `weave_via` drops what a
container routes to the LAN, unless `weave expose` or a NAT rule has opened that path. The table also has the SNAT rules
of the host's forwarders.
"""

from collections.abc import Collection, Mapping, Sequence

from weave.controllers.containers.ips.exposure import HostExposure
from weave.model.addresses import IPAddress, IPNetwork
from weave.nft.conntrack import ConntrackCleaner, StaleEntryFilter
from weave.nft.hooks import VIA
from weave.nft.managed import ManagedTable
from weave.nft.table import IP, Table, anonymous_set, base_chain, commented_rule

SourceAndTarget = tuple[IPAddress, IPAddress]
SnatRules = Mapping[SourceAndTarget, Sequence[str]]


class LanGuard:
    """Owns the table `weave_via`."""

    def __init__(self, bridge: str, exposure: HostExposure) -> None:
        self._bridge = bridge
        self._exposure = exposure
        self._is_enabled: bool | None = None
        """None while that is unknown after a restart."""
        self._snat_rules: SnatRules | None = None
        """None until the controller of the forwarders has been loaded, and has set its rules."""
        self._masqueraded_pairs = frozenset[SourceAndTarget]()
        self._conntrack = ConntrackCleaner[SourceAndTarget]("via", self._build_conntrack_filter)
        self._table = ManagedTable(
            "via-table",
            (VIA,),
            self._desired_tables,
            impact="this host cannot forward for --via or --publish",
            conntrack=self._conntrack,
        )
        self.run = self._table.run
        exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self._table.trigger())

    async def set_enabled(self, is_enabled: bool) -> None:
        """Load or delete the table; raise `EnvironmentFailure` if that fails."""
        self._is_enabled = is_enabled
        await self._table.apply()

    async def set_snat_rules(self, rules: SnatRules) -> None:
        """Replace the rules of the forwarders; raise `EnvironmentFailure` if they cannot be loaded."""
        self._snat_rules = rules
        await self._table.apply()

    def _desired_tables(self) -> list[Table] | None:
        if self._is_enabled is None or (self._is_enabled and self._has_unknown_snat_rules()):
            return None
        rules = self._snat_rules or {}
        self._conntrack.record_removed_rules(self._masqueraded_pairs.difference(rules))
        self._masqueraded_pairs = frozenset(rules)
        return [lan_guard_table(rules, self._bridge, self._exposure.exposed_subnets)] if self._is_enabled else []

    def _has_unknown_snat_rules(self) -> bool:
        """Return whether the table of the previous router process must stay, because its forwarders still need it."""
        schema = self._table.nft_client.table_schema(VIA) if self._snat_rules is None else None
        return schema is not None and {"snat_forwarders", "drop_routed"} <= schema.rule_counts.keys()

    def _build_conntrack_filter(self, removed: frozenset[SourceAndTarget]) -> StaleEntryFilter | None:
        stale = removed - self._masqueraded_pairs
        if not stale:
            return None
        return StaleEntryFilter(
            lambda entry: (entry.client_address, entry.server_address) in stale,
            frozenset(source for source, _ in stale),
        )


def lan_guard_table(snat_rules: SnatRules, bridge: str, exposed_subnets: Collection[IPNetwork]) -> Table:
    """Return the table that connects the forwarders, and no other container, to the host's LAN."""
    masquerading = [rule for rules in snat_rules.values() for rule in rules]
    guard = [
        f'iifname != "{bridge}" accept',
        f'oifname "{bridge}" accept',
        "ct direction reply accept",
        "ct status snat accept",
        "ct status dnat accept",
        *(
            commented_rule(f"{ip} saddr {subnets} accept", "weave expose")
            for version, ip in IP.items()
            if (subnets := anonymous_set(exposed_subnets, version))
        ),
        commented_rule("counter drop", "routed from a container to the LAN"),
    ]
    return Table(VIA, [], [base_chain(VIA, "snat_forwarders", masquerading), base_chain(VIA, "drop_routed", guard)])
