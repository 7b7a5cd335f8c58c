"""Reattach a restarted Docker container that was attached with `weave attach`.

A container gets a new network namespace at each start, and its interface is deleted with the old namespace. The state
file therefore keeps the attach request until the container is detached or removed. Docker itself reconnects containers
that use the weave driver.
"""

import logging
import re
from dataclasses import replace
from pathlib import Path

import trio

from store import Store
from weave import schema
from weave.api.address_request import AddressRequest, DynamicIpRequest, StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment
from weave.api.errors import Conflict
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.records import STORED_ADDRESSES, attachment_key
from weave.controllers.stored_table import INTERFACE_KEY, InvalidRow, StoredTable
from weave.errors import WeaveError
from weave.logs import fields
from weave.net.datapath import Datapath
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer
from weave.schema import FLAG, TEXT, Record, lenient, list_of, map_of
from weave.wire import unpack

log = logging.getLogger("weave.docker")

TABLE = "router.returning"
RETRY_S = 0.2
"""The retry interval while the kernel removes the previous interface."""
ADDRESS_TIMEOUT_S = 5.0
"""The timeout for reclaiming a container's previous address. After the timeout, a new address is allocated."""
DEADLINE_S = 30.0
DOCKER_ID = re.compile(r"[0-9a-f]{64}")

Key = tuple[str, str]
"""The key of a stored attach request: container id and interface name."""

_STATIC_IPS = STORED_ADDRESSES.require(len, "at least one IP").convert(
    lambda addresses: tuple(map(StaticIpRequest, addresses)),
    lambda requests: tuple(request.cidr for request in requests if isinstance(request, StaticIpRequest)),
)
_SPEC = Record(
    AttachSpec,
    keyless=(
        "netns",
        "default_fqdn",
        "hairpin",
        "routes",
        "routes_if_absent",
        "network",
        "fail_if_exists",
        "temporary_ifname",
        "network_name",
    ),
    container=schema.Key("container", TEXT),
    interface=schema.Key("interface", TEXT),
    fqdns=schema.Key("fqdns", list_of(TEXT)),
    labels=schema.Key("labels", map_of(TEXT, keys=TEXT)),
    default_route=schema.Key("default_route", FLAG),
    multicast_route=schema.Key("multicast_route", FLAG),
    address_requests=schema.Key("addresses", _STATIC_IPS),
    mac=schema.Key("mac", lenient(str, None), omits_default=True),
    mtu=schema.Key("mtu", lenient(int, None), omits_default=True),
)
SPECS = StoredTable(
    TABLE, INTERFACE_KEY, _SPEC.pack, lambda row: _SPEC.from_map(unpack(row), netns=Path()), InvalidRow.SKIP
)
"""The user has to attach the container of a skipped row again."""


class ContainerReattacher:
    """Stores attach requests, and replays them whenever their containers start."""

    def __init__(self, store: Store, cache: ContainerCache, containers: AttachmentManager, datapath: Datapath) -> None:
        self._store = store
        self._attachment_manager = containers
        self._datapath = datapath
        self._stored_specs: dict[Key, AttachSpec] = {}
        cache.on_started.subscribe(self._reattach_container)
        cache.on_removed.subscribe(self._delete_specs)
        cache.stored_id_sources.subscribe(lambda: [container for container, _ in self._stored_specs])

    async def load_stored_specs(self) -> None:
        """Load the stored attach requests after a restart of the router."""
        self._stored_specs = await SPECS.read(self._store)

    async def handle_attach(self, spec: AttachSpec, attachment: ContainerAttachment) -> None:
        """Store an attach request, with the IP addresses and DNS names that were assigned to the container."""
        if DOCKER_ID.fullmatch(spec.container) and attachment.network is None:
            present = next(
                row
                for row in self._attachment_manager.attachments()
                if attachment_key(row) == attachment_key(attachment)
            )
            await self._store_spec(
                replace(
                    spec,
                    address_requests=tuple(map(StaticIpRequest, present.addresses)),
                    mac=present.mac,
                    fqdns=present.fqdns,
                    labels=present.all_labels,
                )
            )

    async def handle_detach(self, container: str) -> None:
        """Update a container's stored attach requests after some of its interfaces or addresses were removed."""
        present = {attachment_key(row): row for row in self._attachment_manager.attachments()}
        for key, spec in self._list_attach_specs(container):
            if key not in present:
                await self._delete_spec(key)
            elif len(present[key].addresses) != len(spec.address_requests):
                await self._store_spec(
                    replace(spec, address_requests=tuple(map(StaticIpRequest, present[key].addresses)))
                )

    async def update_stored_specs(self) -> None:
        """Store the requests of the attached containers again, because a restored state file may be outdated."""
        for present in self._attachment_manager.attachments():
            if (spec := self._stored_specs.get(attachment_key(present))) is not None:
                await self.handle_attach(spec, present)

    async def _delete_specs(self, container: str) -> None:
        for key, _ in self._list_attach_specs(container):
            await self._delete_spec(key)

    async def _reattach_container(self, container: DockerContainer) -> None:
        netns = Path(f"/proc/{container.inspection.pid}/ns/net")
        try:
            for _, spec in self._list_attach_specs(container.container_id):
                current = self._attachment_manager.move_names_to_current_domain(spec)
                await self._reattach_interface(replace(current, netns=netns, fail_if_exists=True), container.name)
        except (WeaveError, trio.TooSlowError) as exc:
            log.warning(
                "cannot reattach a restarted container",
                extra=fields(container=container.name, reason=str(exc) or "timed out"),
            )

    async def _reattach_interface(self, spec: AttachSpec, name: str) -> None:
        """Attach an interface unless it exists. Retry while it conflicts with the container's pre-restart interface."""
        started_at = trio.current_time()
        with trio.fail_after(DEADLINE_S):
            while await self._datapath.inspect(spec.container, spec.interface, spec.netns) is None:
                try:
                    done = await self._attachment_manager.attach(spec)
                except Conflict:
                    await trio.sleep(RETRY_S)
                    if trio.current_time() > started_at + ADDRESS_TIMEOUT_S:
                        spec = replace(spec, address_requests=tuple(map(_to_dynamic_ip_request, spec.address_requests)))
                    continue
                log.info(
                    "reattached a restarted container",
                    extra=fields(
                        container=name, interface=spec.interface, addresses=",".join(map(str, done.addresses))
                    ),
                )
                await self.handle_attach(spec, done)
                return

    def _list_attach_specs(self, container: str) -> list[tuple[Key, AttachSpec]]:
        return [(key, self._stored_specs[key]) for key in sorted(self._stored_specs) if key[0] == container]

    async def _store_spec(self, spec: AttachSpec) -> None:
        key = spec.container, spec.interface
        if not spec.address_requests:  # the container has lost its IPs in a conflict
            await self._delete_spec(key)
        elif self._stored_specs.get(key) != spec:
            await self._store.commit([SPECS.put(key, spec)])
            self._stored_specs[key] = spec

    async def _delete_spec(self, key: Key) -> None:
        await self._store.commit([SPECS.delete(key)])
        self._stored_specs.pop(key, None)


def _to_dynamic_ip_request(request: AddressRequest) -> AddressRequest:
    return DynamicIpRequest(request.cidr.network) if isinstance(request, StaticIpRequest) else request
