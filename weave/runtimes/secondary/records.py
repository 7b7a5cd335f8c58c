"""The stored record of a secondary interface, with everything that its plugins need for DEL."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Any

from weave.api.control import SecondaryInterfaceAttachment
from weave.cni.extra import SecondaryInterfaceSpec, extract_addresses_and_mac, read_secondary_interface
from weave.cni.reading import MAX_ITEMS, MAX_TEXT_CHARACTERS, JsonFields, decode_cni_config
from weave.cni.request import parse_cni_args
from weave.controllers.containers.ips.leases import read_netns_inode
from weave.controllers.stored_table import INTERFACE_KEY, InvalidRow, StoredTable
from weave.schema import Codec, Key, Record, integer, list_of, nullable, text
from weave.wire import expect_map

TABLE = "router.extras"
MAX_NUMBER = (1 << 53) - 1
PLUGIN_DIRECTORIES = ("/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni")
"""The directories in which distributions install CNI plugins. A runtime passes its list in `CNI_PATH`."""


@dataclass(frozen=True, slots=True)
class ContainerCniContext:
    """The container of a secondary interface, and the CNI request that created the interface."""

    container: str
    netns: str
    cni_ifname: str = ""
    """The interface name in the runtime's request; empty if `weave attach --plugin` created the interface."""
    cni_network_name: str = ""
    """The name of the runtime's network."""
    cni_path: tuple[str, ...] = PLUGIN_DIRECTORIES
    cni_args: str = "IgnoreUnknown=1"
    """`CNI_ARGS` for the plugins."""


@dataclass(frozen=True, slots=True)
class SecondaryInterfaceRecord:
    """One secondary interface."""

    cni_context: ContainerCniContext
    spec: SecondaryInterfaceSpec
    netns_identity: str
    """The device and inode of the network namespace, which identify it even if its path is reused."""
    creation_sequence: int
    """The creation sequence number. Interfaces are deleted in reverse order of creation."""
    cni_result: Mapping[str, object] | None = field(default=None, hash=False)
    """The CNI result of the last plugin; None until all plugins have succeeded."""

    @property
    def key(self) -> tuple[str, str]:
        """Return the container id and the interface name, which together identify the record on this host."""
        return self.cni_context.container, self.spec.interface

    @property
    def is_netns_deleted(self) -> bool:
        """Return whether the interface's network namespace no longer exists."""
        return read_netns_inode(self.cni_context.netns) != self.netns_identity

    @property
    def addresses(self) -> tuple[str, ...]:
        """Return the interface's addresses in CIDR notation."""
        return self.attachment.addresses

    @property
    def attachment(self) -> SecondaryInterfaceAttachment:
        """Return the description of the interface for API clients."""
        addresses, mac = extract_addresses_and_mac(self.cni_result or {}, self.spec.interface)
        args = parse_cni_args(self.cni_context.cni_args)
        namespace = args.get("K8S_POD_NAMESPACE")
        pod = args.get("K8S_POD_NAME")
        return SecondaryInterfaceAttachment(
            self.cni_context.container,
            self.spec.interface,
            self.spec.network,
            mac,
            addresses,
            f"{namespace}/{pod}" if namespace and pod else "",
        )

    def with_cni_result(self, result: Mapping[str, object]) -> SecondaryInterfaceRecord:
        """Return a copy of the record that includes the CNI result of the last plugin in the chain."""
        return replace(self, cni_result=result)


_TEXT = text(MAX_TEXT_CHARACTERS)
_OBJECT = Codec[Any](dict, expect_map)
_RECORD = Record(
    SecondaryInterfaceRecord,
    cni_context=Record(
        ContainerCniContext,
        container=Key("container", _TEXT, if_missing=""),
        netns=Key("netns", _TEXT, if_missing=""),
        cni_ifname=Key("owner", _TEXT, if_missing=""),
        cni_network_name=Key("owner_network", _TEXT, if_missing=""),
        cni_path=Key("path", list_of(_TEXT, MAX_ITEMS), if_missing=[]),
        cni_args=Key("args", _TEXT, if_missing=""),
    ),
    netns_identity=Key("namespace", _TEXT, if_missing=""),
    creation_sequence=Key("number", integer(0, MAX_NUMBER), if_missing=0),
    spec=Key("extra", _OBJECT.convert(lambda spec: read_secondary_interface(JsonFields(spec)), attrgetter("to_json"))),
    cni_result=Key("result", nullable(_OBJECT)),
)
RECORDS = StoredTable(
    TABLE,
    INTERFACE_KEY,
    lambda record: json.dumps(_RECORD.to_map(record)).encode(),
    lambda row: _RECORD.from_map(decode_cni_config(row).values),
    InvalidRow.FAIL,
)
