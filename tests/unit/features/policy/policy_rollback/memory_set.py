"""A policy set in memory."""

from collections.abc import Mapping

import trio

# The service, with files


class MemorySet:
    """The network's policy set, on a host that may fail to enforce it."""

    def __init__(self) -> None:
        self.objects, self.error = {"edited": "old"}, ""

    def manifests(self) -> dict[str, str]:
        return self.objects

    async def prepare_change(self) -> None:
        await trio.lowlevel.checkpoint()

    async def change(self, manifests: Mapping[str, str | None]) -> None:
        self.objects = {name: text for name, text in {**self.objects, **manifests}.items() if text is not None}

    async def wait_until_enforced(self) -> str:
        return self.error

    report_enforcement = wait_until_enforced
