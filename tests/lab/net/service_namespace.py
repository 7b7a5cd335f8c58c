"""A network namespace with a load balancer table."""

import socket
from collections.abc import Iterator
from functools import partial

from tests.lab.net.hosts import Place
from weave.net.host.namespace import run_in_netns
from weave.nft.hooks import SERVICES
from weave.nft.kernel import Nftables
from weave.traffic.balancing.host_table import read_frontends
from weave.traffic.balancing.ruleset import Assignments


class Namespace(Place):
    """A namespace that has the addresses of all backends, and a route to the service IP."""

    def read(self) -> Assignments | None:
        return read_frontends(Nftables(self.descriptor, partial(run_in_netns, self.descriptor)), SERVICES)

    def send(self, transactions: Iterator[list]) -> None:
        kernel = Nftables(self.descriptor, partial(run_in_netns, self.descriptor))
        with kernel.keep_socket_open():
            for transaction in transactions:
                kernel.transact(transaction, "change the table")

    def socket(self, kind: int = socket.SOCK_STREAM) -> socket.socket:
        made = run_in_netns(self.descriptor, partial(socket.socket, type=kind))
        made.settimeout(30)
        return made
