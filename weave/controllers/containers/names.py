"""Register the DNS names of local containers: add them to the DNS record store, gossip them, and persist them.

A name exists until its container is detached or a user removes it. After a change of `--dns-domain`, the stored names
move to the new domain. `weave.controllers.names.external_names` serves the names of external addresses.
"""

import logging
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from store import Store
from store.changes import Change, Delete, Put
from weave.api.errors import FeatureDisabled
from weave.config.options import DEFAULT_DNS_DOMAIN
from weave.controllers.component import Component
from weave.controllers.containers.removed_names import DnsNameTombstones
from weave.dns.labels import move_to_domain, qualify_name
from weave.dns.records.entry import decode_name_entry, encode_name_entry, is_external_entry
from weave.dns.records.record_store import RecordStore
from weave.errors import LocalError, WeaveError
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh import channels
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName

log = logging.getLogger("weave.dns")

CHANNEL = channels.DNS
TABLE = "router.names"
DOMAINS_TABLE = "router.dns_domains"
"""The keys are the domains, other than the default, with which this router has run."""
SHARED_SUFFIX = ":pod"
"""Suffix of the container id for names that the Kubernetes agent registers. They are removed with the container."""


class NameRegistrar:
    """Publishes local DNS records in the gossip channel `dns`, and adds all peers' records to the record store."""

    def __init__(
        self,
        *,
        store: Store,
        mesh: MeshService,
        record_store: RecordStore | None,
        local_peer: PeerName,
        removed: DnsNameTombstones,
        is_outdated: bool,
    ) -> None:
        """`is_outdated` means that the state file is new, or a backup that may have names that were removed since."""
        self._tombstones = removed
        self._is_state_outdated = is_outdated
        self._store = store
        self._mesh = mesh
        self._record_store = record_store
        self._local_peer = local_peer
        self.on_local_names_changed = Hook[[]]()
        """Called after a DNS name of this host is registered or removed."""
        self._local_record_keys: set[bytes] = set()
        """The keys of the local entries."""
        self._known_domains = {DEFAULT_DNS_DOMAIN}
        """The domains in which stored names may have been registered."""

    @property
    def is_enabled(self) -> bool:
        """Return whether this router runs a DNS server."""
        return self._record_store is not None

    @property
    def record_store(self) -> RecordStore:
        """Return the DNS record store; raise `FeatureDisabled` if this router runs without DNS."""
        if self._record_store is None:
            raise FeatureDisabled("this router runs without DNS (--no-dns)", router_option="--no-dns")
        return self._record_store

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="names",
            restore_state=self.republish_stored_names,
            gossip_handlers={CHANNEL: self.apply_dns_gossip},
            rejected_message_counts=self._rejected_record_counts,
        )

    def _rejected_record_counts(self) -> Counter[str]:
        refused = {} if self._record_store is None else self._record_store.refused
        return Counter({f"name {reason}": count for reason, count in refused.items()})

    async def republish_stored_names(self) -> None:
        """Publish the stored names again after a restart."""
        if self._is_state_outdated and self._tombstones.removed_record_keys:
            await self._store.commit([Delete(TABLE, key) for key in self._tombstones.removed_record_keys])
        if self._record_store is not None:
            await self._move_stored_names(self._record_store.domain)
        for key, value in sorted((await self._store.read(TABLE)).items()):
            if not is_external_entry(value):
                self._publish(key, value)

    async def _move_stored_names(self, domain: str) -> None:
        """Record the current domain in the state file, and move the names of former domains to it."""
        self._known_domains |= {key.decode(errors="replace") for key in await self._store.read(DOMAINS_TABLE)}
        changes: list[Change] = [] if domain in self._known_domains else [Put(DOMAINS_TABLE, domain.encode(), b"")]
        removed_keys = set(self._tombstones.removed_record_keys if self._is_state_outdated else ())
        for key, value in sorted((await self._store.read(TABLE)).items()):
            try:
                entry = decode_name_entry(key, value)
                fqdn = move_to_domain(entry.fqdn, domain, self._known_domains)
            except WeaveError as exc:
                log.warning("cannot serve a stored DNS name; register it again", extra=fields(reason=exc))
                continue
            if fqdn != entry.fqdn:
                moved = Put(TABLE, *encode_name_entry(replace(entry, fqdn=fqdn)))
                changes += [Delete(TABLE, key)] if moved.key in removed_keys else [Delete(TABLE, key), moved]
        if changes:
            await self._store.commit(changes)

    def move_to_current_domain(self, fqdns: tuple[str, ...]) -> tuple[str, ...]:
        """Return a container's stored names in the current domain. Omit the names that cannot be moved."""
        if self._record_store is None:
            return fqdns
        moved = []
        for fqdn in fqdns:
            with suppress(LocalError):  # `_move_stored_names` has logged the name
                moved.append(move_to_domain(fqdn, self._record_store.domain, self._known_domains))
        return tuple(dict.fromkeys(moved))

    async def add(self, container: str, fqdn: str, address: IPAddress) -> None:
        """Register a DNS name for one address. The call is idempotent."""
        changes = self.prepare_registration(container, [fqdn], [address])
        if changes:
            await self._store.commit(changes)
            self.publish_committed_names(changes)

    def validate_name(self, fqdn: str) -> None:
        """Raise `LocalError` if a name cannot be registered."""
        qualify_name(fqdn, self.record_store.domain)

    def matches_fqdn_filter(self, registered: str, fqdn: str | None) -> bool:
        """Return whether a registered name equals `fqdn` after normalisation. If `fqdn` is None, any name matches."""
        domain = self.record_store.domain
        return fqdn is None or qualify_name(registered, domain) == qualify_name(fqdn, domain)

    def prepare_registration(
        self, container: str, fqdns: Sequence[str], addresses: Sequence[IPAddress]
    ) -> list[Change]:
        """Return the state file rows that register each DNS name with each address.

        The caller stores the rows, then calls `publish_committed_names`. Existing registrations are omitted, so that a
        rollback does not remove them.
        """
        rows = [self.record_store.add(container, fqdn, address) for fqdn in fqdns for address in addresses]
        for key, value in rows:
            self._mesh.check_publishable(CHANNEL, key, value)
        return [Put(TABLE, key, value) for key, value in rows if key not in self._local_record_keys]

    def prepare_container_removal(self, container: str, addresses: Sequence[IPAddress] | None) -> list[Change]:
        """Return the state file changes that delete a container's DNS names for `addresses` (None: all addresses).

        The caller stores the changes, then calls `publish_committed_names`.
        """
        if self._record_store is None:
            return []
        keys = [
            self._record_store.remove(owner, None, address)
            for owner in (container, container + SHARED_SUFFIX)
            for address in ((None,) if addresses is None else addresses)
        ]
        return [Delete(TABLE, key) for keys in keys for key in keys]

    def prepare_deregistration(self, registered: Sequence[Change]) -> list[Change]:
        """Return the state file changes that delete these DNS names.

        The caller stores them, then calls `publish_committed_names`.
        """
        return [Delete(row.table, row.key) for row in registered]

    def publish_committed_names(self, changes: Sequence[Change]) -> None:
        """Apply DNS name changes that are already in the state file to the DNS record store, and gossip them."""
        for change in changes:
            self._publish(change.key, change.value if isinstance(change, Put) else None)

    async def remove(self, container: str | None, fqdn: str | None, address: IPAddress | None) -> None:
        """Remove the local DNS records that match all given arguments. Succeed even if no record matches."""
        if self._record_store is None:
            return
        keys = self._record_store.remove(container, fqdn, address)
        if keys:
            await self._store.commit([Delete(TABLE, key) for key in keys])
            self._tombstones.add(keys)
        for key in keys:
            self._publish(key, None)

    def apply_dns_gossip(self, changes: Sequence[ChannelChange]) -> None:
        """Pass changed entries of other peers to the DNS record store."""
        if self._record_store is not None:
            self._record_store.entries_changed(
                [
                    (change.owner, change.key, change.value)
                    for change in changes
                    if not is_external_entry(change.value or b"")
                ]
            )

    def resolve(self, name: str) -> list[IPAddress]:
        """Return the addresses of a name in the weave domain."""
        return self.record_store.addresses(name)

    def _publish(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            self._local_record_keys.discard(key)
        else:
            self._local_record_keys.add(key)
            self._tombstones.discard(key)
        if self._record_store is not None:
            self._record_store.entries_changed([(self._local_peer, key, value)])
        self._mesh.publish(CHANNEL, key, value)
        self.on_local_names_changed()
