"""Messages and rows keep their bytes. `encoded_samples.jsonl` has bytes, and the values that 3fd32a9 decodes."""

import json
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from weave.controllers.containers.leases import LEASES
from weave.features.runtimes.docker.connectivity import records as docker
from weave.features.traffic.sites import gossip as sites

SAMPLES = [json.loads(line) for line in Path(__file__).with_name("encoded_samples.jsonl").read_text().splitlines()]
FORMATS: dict[str, tuple[Callable[[bytes], Any], Callable[[Any], bytes]]] = {
    "site container": (partial(sites.CONTAINERS.decode, "c0ffee"), sites.CONTAINERS.encode),
    **{
        f"site setting {kind}": (partial(sites.SETTINGS.decode, (kind, "n")), sites.SETTINGS.encode)
        for kind in ("proxy", "allow", "share", "domain", "upstream", "claim")
    },
    "docker network": (docker.NETWORKS.decode, docker.NETWORKS.encode),
    "docker endpoint": (docker.ENDPOINTS.decode, docker.ENDPOINTS.encode),
    "lease": (LEASES.decode, LEASES.encode),
}


def describe(value: object) -> Any:
    """Return a value in the notation of the samples."""
    if is_dataclass(value):
        return {field.name: describe(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, Mapping):
        return {str(key): describe(element) for key, element in value.items()}
    if isinstance(value, set | frozenset):
        return sorted(map(describe, value), key=str)
    if isinstance(value, list | tuple):
        return [*map(describe, value)]
    return value.hex() if isinstance(value, bytes) else repr(value)


def without_new_fields(described: Any, released: Any) -> Any:
    """Drop the fields that a dataclass has gained since the release."""
    if isinstance(described, dict) and isinstance(released, dict):
        return {name: without_new_fields(described[name], value) for name, value in released.items()}
    if isinstance(described, list) and isinstance(released, list):
        return [without_new_fields(*pair) for pair in zip(described, released, strict=True)]
    return described


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: sample["format"])
def test_released_bytes_decode_to_the_same_value_and_encode_to_the_same_bytes(sample: dict[str, Any]) -> None:
    decode, encode = FORMATS[sample["format"]]
    value = decode(bytes.fromhex(sample["hex"]))
    assert without_new_fields(describe(value), sample["value"]) == sample["value"]
    assert encode(value).hex() == sample["hex"]


def test_every_format_has_a_sample() -> None:
    assert {sample["format"] for sample in SAMPLES} == FORMATS.keys()
