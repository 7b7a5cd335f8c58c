"""Fakes of Docker and of the attachments, for one container with labels."""

import json
from collections.abc import Mapping
from typing import Any

from weave.api.control import ContainerAttachment
from weave.api.services import LABEL
from weave.model.addresses import parse_ip_interface

CONTAINER = "c0ffee" * 10


class FakeEngine:
    """A daemon with one container."""

    def __init__(self, label: str) -> None:
        self.label = label

    async def inspect(self, *_segments: str) -> Mapping[str, Any]:
        return {"Config": {"Labels": {LABEL: self.label}}}

    async def call(self, *_segments: str, query: Mapping[str, str]) -> object:
        assert json.loads(query["filters"]) == {"label": [LABEL]}
        return [{"Id": CONTAINER}, {"Id": "another network's"}]


class FakeContainers:
    def attachments(self) -> list[ContainerAttachment]:
        return [
            ContainerAttachment(CONTAINER, name, "", (parse_ip_interface(address),), 1450)
            for name, address in (("ethwe0", "10.40.1.5/24"), ("ethwea0", "10.40.2.5/24"))
        ]
