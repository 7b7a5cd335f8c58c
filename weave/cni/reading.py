"""Read and type-check JSON values. Error messages include the JSON key.

As in Go, in which runtimes and other plugins are written, `null` counts as absent, keys are case-insensitive, and the
last of several spellings applies. Unknown keys are ignored: a configuration also holds the keys of other plugins.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import NoReturn

from weave.cni.errors import CniError, ErrorCode
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, parse_address, parse_ip_interface, parse_network

MAX_ITEMS = 1024
"""The default limit for the length of a JSON list."""
MAX_TEXT_CHARACTERS = 1024


def decode_cni_config(data: bytes) -> JsonFields:
    """Parse a CNI network configuration as JSON; raise `CniError` unless it is a JSON object."""
    try:
        value = json.loads(data.decode("utf-8"), parse_constant=_refuse_nan_and_infinity)
    except (ValueError, RecursionError) as exc:
        raise CniError(ErrorCode.UNDECODABLE, f"the network configuration is not JSON: {str(exc)[:200]}") from exc
    if not isinstance(value, dict):
        raise CniError(ErrorCode.UNDECODABLE, "the network configuration is not a JSON object")
    return JsonFields(value)


def _refuse_nan_and_infinity(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not JSON")


def invalid_config_error(message: str) -> CniError:
    """Return the error for a configuration that cannot be used."""
    return CniError(ErrorCode.INVALID_CONFIG, message)


class JsonFields:
    """One JSON object, read key by key; `where` is its name in error messages."""

    def __init__(self, values: Mapping[str, object], field_path: str = "") -> None:
        self.values = values
        self._values_by_lower_key = {key.lower(): value for key, value in values.items() if value is not None}
        self._field_path = field_path

    def key_path(self, key: str) -> str:
        """Return the full path of a JSON key, such as `ipam.type`, for error messages."""
        return f"{self._field_path}.{key}" if self._field_path else key

    def get(self, key: str) -> object:
        """Return the unchecked value of a JSON key; None if the key is absent."""
        return self._values_by_lower_key.get(key.lower())

    def has(self, key: str) -> bool:
        """Return whether the key has a value."""
        return self.get(key) is not None

    def without_key(self, key: str) -> JsonFields:
        """Return a copy of this object that lacks a key."""
        return JsonFields({name: value for name, value in self.values.items() if name != key}, self._field_path)

    def get_string(self, key: str) -> str:
        """Return the string value of a JSON key; empty if the key is absent."""
        value = self.get(key)
        if value is None:
            return ""
        if not isinstance(value, str) or len(value) > MAX_TEXT_CHARACTERS or not value.isprintable():
            raise invalid_config_error(
                f"{self.key_path(key)} should be a string of up to {MAX_TEXT_CHARACTERS} printable characters"
            )
        return value

    def get_bool(self, key: str) -> bool | None:
        """Return the boolean value of a JSON key; None if the key is absent."""
        value = self.get(key)
        if value is not None and not isinstance(value, bool):
            raise invalid_config_error(f"{self.key_path(key)} should be true or false")
        return value

    def get_int(self, key: str, maximum: int) -> int | None:
        """Return a whole number from 0 to `maximum`, None if the key is absent."""
        value = self.get(key)
        if value is None:
            return None
        if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= maximum:
            raise invalid_config_error(f"{self.key_path(key)} must be an integer from 0 to {maximum}")
        return value

    def get_object(self, key: str) -> JsonFields:
        """Return the JSON object under a key; empty if the key is absent."""
        value = self.get(key)
        if value is None:
            return JsonFields({}, self.key_path(key))
        if not isinstance(value, dict):
            raise invalid_config_error(f"{self.key_path(key)} should be an object")
        return JsonFields(value, self.key_path(key))

    def get_strings(self, key: str) -> tuple[str, ...]:
        """Return a list of strings, empty if the key is absent."""
        texts = []
        for number, element in enumerate(self._read_list(key)):
            texts.append(JsonFields({"": element}, f"{self.key_path(key)}[{number}]").get_string(""))
        return tuple(texts)

    def get_objects(self, key: str, maximum: int = MAX_ITEMS) -> list[JsonFields]:
        """Return the JSON objects listed under a key; empty if the key is absent. More than `maximum` is an error."""
        objects = []
        for number, element in enumerate(self._read_list(key, maximum)):
            if not isinstance(element, dict):
                raise invalid_config_error(f"{self.key_path(key)}[{number}] should be an object")
            objects.append(JsonFields(element, f"{self.key_path(key)}[{number}]"))
        return objects

    def get_ip_address(self, key: str) -> IPAddress | None:
        """Parse the value of a JSON key as an IP address; None if the key is absent."""
        return self._parse_value(key, parse_address)

    def get_ip_interface(self, key: str) -> IPInterface | None:
        """Parse the value of a JSON key as an IP address with prefix length; None if the key is absent."""
        return self._parse_value(key, parse_ip_interface)

    def get_ip_network(self, key: str) -> IPNetwork | None:
        """Parse the value of a JSON key as a subnet; None if the key is absent."""
        return self._parse_value(key, parse_network)

    def _parse_value[T](self, key: str, parse: Callable[[str], T]) -> T | None:
        text = self.get_string(key)
        if not text:
            return None
        try:
            return parse(text)
        except LocalError as exc:
            raise invalid_config_error(f"{self.key_path(key)}: {exc}") from exc

    def _read_list(self, key: str, maximum: int = MAX_ITEMS) -> Sequence[object]:
        value = self.get(key)
        if value is None:
            return ()
        if not isinstance(value, list) or len(value) > maximum:
            raise invalid_config_error(f"{self.key_path(key)} should be a list of up to {maximum} items")
        return value
