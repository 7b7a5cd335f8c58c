"""A fake kernel that records nftables transactions."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from errno import ENOENT
from typing import Any

import trio

from weave.errors import EnvironmentFailure
from weave.netlink.codec import KernelReply, Message
from weave.netlink.connection import NetlinkFailure
from weave.nft.hooks import TableName
from weave.nft.kernel import Nftables, Watcher
from weave.nft.table import NftSet, Table, TableSchema


class FakeKernel(Nftables):
    def __init__(self) -> None:
        super().__init__()
        self.actual: TableSchema | None = None
        self.stored: dict[str, list[str]] = {}
        self.log: list[str] = []
        self.refuses = "nothing"
        self.watcher: Watcher = lambda _: None

    def keep_socket_open(self) -> Any:
        return nullcontext()

    @contextmanager
    def subscribe(self, watcher: Watcher) -> Iterator[None]:
        self.watcher = watcher
        yield

    async def load(self, text: str, purpose: str, advice: str) -> None:
        await trio.sleep(0.02)
        if self.refuses in text:
            raise EnvironmentFailure(f"cannot {purpose}: syntax error; {advice}")
        self.log.append(text)

    def transact(self, messages: Sequence[Message], purpose: str) -> None:
        if self.refuses == "netlink":
            raise NetlinkFailure(purpose, ENOENT)
        self.log.append("netlink")

    def table_schema(self, table: TableName) -> TableSchema | None:
        return self.actual

    async def elements_match(self, table: Table) -> bool:
        return False

    def raw_elements(self, table: TableName, name: str) -> list[tuple[bytes, bytes]]:
        return []

    def element_keys(self, table: TableName, name: str) -> list[bytes]:
        return [element.encode() for element in self.stored.get(name, ())]

    async def elements(self, table: TableName, nft_set: NftSet) -> list[str]:
        return self.stored.get(nft_set.name, [])

    def notify(self, message: Message) -> None:
        self.watcher([KernelReply(message.message_type, 0, 0, message.body)])
