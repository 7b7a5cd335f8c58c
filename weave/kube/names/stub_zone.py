"""Reconcile weave's stub zone in the CoreDNS configuration of any Kubernetes distribution.

    kubeadm, EKS, kops          kube-system/coredns                     key Corefile
    RKE2                        kube-system/rke2-coredns-rke2-coredns   key Corefile
    k3s, AKS                    kube-system/coredns-custom              key weave.server, which their Corefile imports

Every agent checks the configuration periodically, less often in larger clusters. Writes use compare-and-swap, so
concurrent agents are safe. If an upgrade replaces the file, the next check restores the stub zone.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from weave.errors import EnvironmentFailure
from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.failure import CONFLICT, NOT_FOUND, ApiFailure
from weave.kube.names.caddyfile import BadCorefile
from weave.kube.names.corefile import (
    CUSTOM_KEY,
    StubZone,
    add_stub_zone,
    imports_coredns_custom,
    remove_stub_zone,
    render_coredns_custom_file,
)
from weave.kube.resource import CONFIG_MAPS, DAEMON_SETS, Object, as_mapping, as_text, metadata
from weave.logs import fields

log = logging.getLogger("weave.kube")

NAMESPACE = "kube-system"
"""CoreDNS runs in this namespace, regardless of weave's namespace."""
CONFIGURATIONS = ("coredns", "rke2-coredns-rke2-coredns")
CUSTOM = "coredns-custom"
KEY = "Corefile"
DAEMON_SET_NAME = "weave-net"


@dataclass(frozen=True, slots=True)
class _ConfigMapEntry:
    """One key of a ConfigMap, with its current and desired content."""

    config_map: Object
    key: str
    desired_content: str
    """Empty if the key should be deleted."""

    @property
    def has_desired_content(self) -> bool:
        return as_text(as_mapping(self.config_map.get("data")).get(self.key)) == self.desired_content


class StubZoneEditor:
    """Edits the stub zone in the cluster's CoreDNS configuration."""

    def __init__(self, client: KubeClient, stub: StubZone) -> None:
        self.stub_zone = stub
        self._client = client

    async def reconcile(self, *, is_enabled: bool) -> bool:
        """Add or remove the stub zone; return whether a CoreDNS configuration exists."""
        file = await self._find_coredns_config_entry(is_enabled=is_enabled)
        if file is not None:
            await self._update_config_map_entry(file, is_enabled=is_enabled)
        return file is not None

    async def remove(self) -> None:
        """Remove the stub zone; raise `EnvironmentFailure` if every attempt conflicts with another writer."""
        for _ in range(limits.REMOVAL_ATTEMPTS):
            file = await self._find_coredns_config_entry(is_enabled=False)
            if file is None or await self._update_config_map_entry(file, is_enabled=False):
                return
        raise EnvironmentFailure(
            f"cannot remove {self.stub_zone.domain} from the CoreDNS configuration in {NAMESPACE}: "
            "another program keeps changing the ConfigMap; remove the stub zone manually"
        )

    def with_client(self, client: KubeClient) -> StubZoneEditor:
        """Return an editor for the same stub zone that uses another client's credentials."""
        return StubZoneEditor(client, self.stub_zone)

    async def is_weave_being_uninstalled(self, namespace: str) -> bool:
        """Return whether weave is being uninstalled rather than restarted."""
        daemon_set = await self._client.get_or_none(DAEMON_SETS.path(namespace, DAEMON_SET_NAME))
        return daemon_set is None or bool(metadata(daemon_set).get("deletionTimestamp"))

    async def _find_coredns_config_entry(self, *, is_enabled: bool) -> _ConfigMapEntry | None:
        """Return the ConfigMap key that the stub zone belongs in; None if the cluster has no CoreDNS configuration."""
        for name in CONFIGURATIONS:
            if (config_map := await self._read_config_map(name)) is None:
                continue
            try:
                return await self._build_config_map_entry(config_map, is_enabled=is_enabled)
            except BadCorefile as exc:
                raise EnvironmentFailure(
                    f"cannot add {self.stub_zone.domain} to the ConfigMap {NAMESPACE}/{name}: {exc}; add the lines "
                    "from docs/kubernetes-features.md manually, and set DNS_STUB_ZONE=0"
                ) from exc
        return None

    async def _update_config_map_entry(self, file: _ConfigMapEntry, *, is_enabled: bool) -> bool:
        """Update a key of CoreDNS's ConfigMap to its desired content; return False on a write conflict."""
        if file.has_desired_content:
            return True
        if not await self._write_config_map_entry(file):
            return False
        log.info(
            "updated the CoreDNS configuration",
            extra=fields(
                config_map=as_text(metadata(file.config_map).get("name")),
                domain=self.stub_zone.domain,
                forwarded=is_enabled,
            ),
        )
        return True

    async def _build_config_map_entry(self, main: Object, *, is_enabled: bool) -> _ConfigMapEntry:
        data = as_mapping(main.get("data"))
        corefile = as_text(data.get(KEY))
        if not imports_coredns_custom(corefile):
            others = [as_text(value) for key, value in data.items() if key != KEY]
            return _ConfigMapEntry(
                main,
                KEY,
                add_stub_zone(corefile, self.stub_zone, others)
                if is_enabled
                else remove_stub_zone(corefile, self.stub_zone),
            )
        custom = await self._read_config_map(CUSTOM) or {"metadata": {"name": CUSTOM, "namespace": NAMESPACE}}
        others = [as_text(value) for key, value in as_mapping(custom.get("data")).items() if key != CUSTOM_KEY]
        return _ConfigMapEntry(
            custom, CUSTOM_KEY, render_coredns_custom_file(corefile, self.stub_zone, others) if is_enabled else ""
        )

    async def _read_config_map(self, name: str) -> Mapping[str, object] | None:
        return await self._client.get_or_none(CONFIG_MAPS.path(NAMESPACE, name))

    async def _write_config_map_entry(self, file: _ConfigMapEntry) -> bool:
        """Write the ConfigMap by compare-and-swap; return False on a conflict."""
        data = {**as_mapping(file.config_map.get("data")), file.key: file.desired_content}
        if not file.desired_content:
            del data[file.key]
        value = {**file.config_map, "apiVersion": "v1", "kind": "ConfigMap", "data": data}
        name = as_text(metadata(value).get("name"))
        try:
            if metadata(value).get("resourceVersion"):
                await self._client.replace(CONFIG_MAPS.path(NAMESPACE, name), value)
            else:
                await self._client.create(CONFIG_MAPS.path(NAMESPACE), value)
        except ApiFailure as failure:
            if failure.status in (CONFLICT, NOT_FOUND):
                return False
            raise
        return True
