"""Convert the observations of a check to JSON and back, for support bundles and replays. No I/O.

The JSON mirrors the dataclasses. Fields that have their default are omitted and unknown keys are ignored, so a
recording stays readable when a field is added or removed.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import cache
from ipaddress import IPv4Address, IPv6Address
from types import NoneType, UnionType
from typing import Any, NewType, TypeAliasType, get_args, get_origin, get_type_hints

from weave.api.diagnosis.findings import Host
from weave.diagnosis.observations import ConnectionObservations, NetworkObservations, Observations, SiteObservations
from weave.errors import LocalError
from weave.model.addresses import IPAddress, ip_address
from weave.model.names import PeerName

_KINDS: Mapping[str, type[Observations]] = {
    "connection": ConnectionObservations,
    "network": NetworkObservations,
    "site": SiteObservations,
}
_KEY_BY_FIELD = {"category": "subject"}
"""The fields whose key differs from their name. Released support bundles have these keys."""


def observations_to_json(observations: Observations) -> dict[str, object]:
    """Return the recording of a check."""
    return {name: _encode(observations) for name, kind in _KINDS.items() if isinstance(observations, kind)}


def parse_observations(recording: Any, hosts: Iterable[Host] = ()) -> Observations:
    """Return the observations in a recording; raise `LocalError` if the recording is invalid.

    A recording of 4.0.0 has nicknames in place of hosts. Its own endpoints and traces identify them, and `hosts`.
    """
    try:
        [(name, document)] = recording.items()
        by_nickname = {host.nickname: host for host in (*_list_hosts(document), *hosts)}
        observations: Observations = _decode(_KINDS[name], document, by_nickname)
    except (AttributeError, KeyError, TypeError, ValueError) as exc:
        raise LocalError(f"the observations are damaged, or a newer version of weave wrote them: {exc!r}") from exc
    return observations


def _list_hosts(value: Any) -> Iterator[Host]:
    match value:
        case {"peer": str(peer), "nickname": str(nickname)} | {"peer": str(peer), "host": str(nickname)} if peer:
            yield Host(PeerName(peer), nickname)
        case dict() | list():
            for entry in value.values() if isinstance(value, dict) else value:
                yield from _list_hosts(entry)


def _encode(value: Any) -> Any:
    match value:
        case Enum():
            return value.name
        case IPv4Address() | IPv6Address() | str():
            return str(value)
        case range():
            return [value.start, value.stop]
        case Mapping():
            return [[_encode(key), _encode(entry)] for key, entry in value.items()]
        case frozenset():
            return sorted(map(_encode, value))
        case Sequence():
            return [*map(_encode, value)]
    return _encode_dataclass(value) if is_dataclass(value) else value


def _encode_dataclass(value: Any) -> dict[str, Any]:
    return {
        _KEY_BY_FIELD.get(field.name, field.name): _encode(getattr(value, field.name))
        for field in fields(value)
        if getattr(value, field.name) != field.default
    }


def _decode(hint: Any, value: Any, hosts: Mapping[str, Host] = frozendict()) -> Any:
    origin, arguments = get_origin(hint), get_args(hint)
    if hint is Host and isinstance(value, str):
        return hosts.get(value, Host.named(value))
    if hint == IPAddress:
        return ip_address(_decode(str, value))
    if isinstance(hint, TypeAliasType):
        return _decode(hint.__value__, value, hosts)
    if isinstance(hint, NewType):
        return _decode(hint.__supertype__, value)
    if origin is UnionType and NoneType in arguments:
        return None if value is None else _decode(arguments[0], value, hosts)
    if origin is not None:
        return _decode_collection(origin, arguments, _decode(list, value), hosts)
    if is_dataclass(hint):
        return _decode_dataclass(hint, value, hosts)
    if issubclass(hint, Enum):
        return hint[value]
    if hint is range:
        return range(*value)
    if not isinstance(value, (int, float) if hint is float else hint):
        raise TypeError(f"expected {hint.__name__}, got {type(value).__name__}")
    return value


def _decode_collection(origin: type, arguments: tuple[Any, ...], entries: list[Any], hosts: Mapping[str, Host]) -> Any:
    if origin is Mapping:
        return {_decode(arguments[0], key): _decode(arguments[1], entry) for key, entry in entries}
    if origin is tuple and Ellipsis not in arguments:
        return tuple(_decode(hint, entry) for hint, entry in zip(arguments, entries, strict=True))
    return (frozenset if origin is frozenset else tuple)(_decode(arguments[0], entry, hosts) for entry in entries)


def _decode_dataclass(kind: Any, document: Mapping[str, Any], hosts: Mapping[str, Host]) -> Any:
    known = _fields_by_key(kind)
    return kind(
        **{known[key][0]: _decode(known[key][1], value, hosts) for key, value in document.items() if key in known}
    )


@cache
def _fields_by_key(kind: type) -> Mapping[str, tuple[str, Any]]:
    """Return the name and the type of each field."""
    return {_KEY_BY_FIELD.get(name, name): (name, hint) for name, hint in get_type_hints(kind).items()}
