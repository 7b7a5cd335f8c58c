"""The stored record of a secondary interface, with everything that its plugins need for DEL."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from weave.api.control import ExtraAttachment
from weave.cni.extra import ExtraInterface, addresses_in, read_extra
from weave.cni.reading import Fields, decode
from weave.cni.request import parse_args
from weave.controllers.containers.leases import namespace_at
from weave.errors import LocalError, WeaveError

TABLE = "router.extras"
MAX_NUMBER = (1 << 53) - 1
PLUGIN_DIRECTORIES = ("/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni")
"""The directories in which distributions install CNI plugins. A runtime passes its list in `CNI_PATH`."""


@dataclass(frozen=True, slots=True)
class Place:
    """The container of a secondary interface, and the CNI request that created the interface."""

    container: str
    netns: str
    owner: str = ""
    """The interface name in the runtime's request; empty if `weave attach --plugin` created the interface."""
    owner_network: str = ""
    """The name of the runtime's network."""
    path: tuple[str, ...] = PLUGIN_DIRECTORIES
    args: str = "IgnoreUnknown=1"
    """`CNI_ARGS` for the plugins."""


@dataclass(frozen=True, slots=True)
class ExtraRecord:
    """One secondary interface."""

    place: Place
    extra: ExtraInterface
    namespace: str
    """The device and inode of the network namespace, which identify it even if its path is reused."""
    number: int
    """The creation sequence number. Interfaces are deleted in reverse order of creation."""
    result: Mapping[str, object] | None = field(default=None, hash=False)
    """The CNI result of the last plugin; None until all plugins have succeeded."""

    @property
    def key(self) -> tuple[str, str]:
        """Return the container id and the interface name, which together identify the record on this host."""
        return self.place.container, self.extra.interface

    @property
    def is_dead(self) -> bool:
        """Return whether the interface's network namespace no longer exists."""
        return namespace_at(self.place.netns) != self.namespace

    @property
    def addresses(self) -> tuple[str, ...]:
        """Return the interface's addresses in CIDR notation."""
        return self.attachment.addresses

    @property
    def attachment(self) -> ExtraAttachment:
        """Return the description of the interface for API clients."""
        addresses, mac = addresses_in(self.result or {}, self.extra.interface)
        args = parse_args(self.place.args)
        namespace, pod = args.get("K8S_POD_NAMESPACE"), args.get("K8S_POD_NAME")
        return ExtraAttachment(
            self.place.container,
            self.extra.interface,
            self.extra.network,
            mac,
            addresses,
            f"{namespace}/{pod}" if namespace and pod else "",
        )

    def with_result(self, result: Mapping[str, object]) -> "ExtraRecord":
        """Return a copy of the record that includes the CNI result of the last plugin in the chain."""
        return replace(self, result=result)


def record_key(record: ExtraRecord) -> bytes:
    """Return the key under which the state file stores a secondary interface."""
    return "\0".join(record.key).encode()


def encode_record(record: ExtraRecord) -> bytes:
    """Encode a secondary interface as a row of the state file."""
    place = record.place
    return json.dumps(
        {
            "container": place.container,
            "netns": place.netns,
            "owner": place.owner,
            "owner_network": place.owner_network,
            "path": place.path,
            "args": place.args,
            "namespace": record.namespace,
            "number": record.number,
            "extra": record.extra.value,
            "result": record.result,
        }
    ).encode()


def decode_record(row: bytes) -> ExtraRecord:
    """Decode a secondary interface from a row of the state file. Raise `LocalError` if the row is corrupt."""
    try:
        top = decode(row)
        place = Place(
            top.text("container"),
            top.text("netns"),
            top.text("owner"),
            top.text("owner_network"),
            top.texts("path"),
            top.text("args"),
        )
        return ExtraRecord(
            place,
            read_extra(Fields(top.fields("extra").values)),
            top.text("namespace"),
            top.number("number", MAX_NUMBER) or 0,
            top.fields("result").values if top.has("result") else None,
        )
    except WeaveError as exc:
        raise LocalError(
            f"the record of a secondary interface in the state file is corrupt ({exc}); restore the "
            "file from a backup or run `weave reset`"
        ) from exc
