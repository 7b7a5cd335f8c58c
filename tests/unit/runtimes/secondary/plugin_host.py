"""A host with fake CNI plugins for secondary interfaces."""

from collections.abc import Sequence
from pathlib import Path

import trio

from store import MemoryStore
from weave.cni.errors import CniError, ErrorCode
from weave.cni.request import CniCall
from weave.cni.result import CniResult, ResultAddress, ResultInterface
from weave.model.addresses import IPAddress, parse_ip_interface
from weave.net.containers.secondary_links import SecondaryInterfaceManager
from weave.runtimes.secondary.controller import SecondaryInterfaceController
from weave.runtimes.secondary.records import ContainerCniContext


class Plugin:
    """A plugin that records its calls, and fails on request."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.fails: set[str] = set()
        self.add_duration_s = 0.0

    def _note(self, verb: str, call: CniCall) -> None:
        fragment = f"{verb} {call.interface}"
        self.calls.append(fragment)
        if fragment in self.fails:
            raise CniError(ErrorCode.IO_FAILURE, "the cable is broken")

    async def add(self, call: CniCall) -> CniResult:
        self._note("ADD", call)
        await trio.sleep(self.add_duration_s)
        return CniResult(
            (ResultInterface(call.interface, "02:00:00:00:00:01", sandbox=call.netns),),
            (ResultAddress(parse_ip_interface("192.0.2.5/24"), None, 0),),
        )

    async def delete(self, call: CniCall) -> None:
        self._note("DEL", call)

    async def check(self, call: CniCall) -> None:
        self._note("CHECK", call)

    async def garbage_collect(self, call: CniCall) -> None:
        raise AssertionError

    async def status(self, call: CniCall) -> None:
        raise AssertionError


class Links(SecondaryInterfaceManager):
    """The interfaces of one container, without a kernel."""

    def __init__(self) -> None:
        self.deleted: list[str] = []

    async def exists(self, netns: Path, interface: str) -> bool:
        return interface == "taken"

    async def delete(self, netns: Path, interface: str) -> None:
        self.deleted.append(interface)


class Host:
    """The extra interfaces of a host with one kind of plugin."""

    def __init__(self, tmp_path: Path) -> None:
        self.store, self.plugin = MemoryStore(), Plugin()
        self.links = Links()
        self.gateways: list[tuple[str, Sequence[IPAddress]]] = []
        self.netns = tmp_path / "netns"
        self.netns.write_text("")
        self.place = ContainerCniContext("c1", str(self.netns), "eth0")
        self.extras = self.started()

    def started(self) -> SecondaryInterfaceController:
        return SecondaryInterfaceController(
            self.store, {"wire": self.plugin}, self._use_gateways, Path("/nowhere"), self.links
        )

    async def _use_gateways(self, netns: Path, interface: str, gateways: Sequence[IPAddress]) -> None:
        self.gateways.append((interface, gateways))
