"""The DNS standby: a short-lived process that answers the containers' DNS queries while the router restarts.

1. The stopping router starts the standby with a snapshot of the DNS records, and with a second NFQUEUE per container.
2. When the standby is ready, the router points each container's rules at the second queue, and exits.
3. The next router syncs with its peers, points the rules at its own queue, and deletes each container's marker file.
4. The standby closes a queue when its marker file is deleted, or after `MAX_STANDBY_S`, and exits after the last queue.

Queries are not dropped or held instead, because a client retries only after 5 s, and proxies time out before that.
"""

import json
import logging
import os
import socket
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NotRequired, TypedDict

import trio

from weave.controllers.networks.dns_intercept import bind_standby_nfqueues, redirect_to_standby, serve_queries
from weave.controllers.networks.dns_snapshot import DnsSnapshot, restore_snapshot
from weave.dns.answer import ContainerView
from weave.dns.responder import Responder
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress, ip_address
from weave.net.host.namespace import namespace_identity
from weave.nft.routing import STANDBY_QUEUE
from weave.system import process

log = logging.getLogger("weave.networks")

MAX_STANDBY_S = 60.0
"""The lifetime of the standby if no router takes over. Other hosts keep the names of a restarting host as long."""
POLL_INTERVAL_S = 0.2
"""The interval at which the standby checks its marker files."""
MODULE = "weave.controllers.networks.dns_standby"


@dataclass(frozen=True, slots=True)
class InterceptedContainer:
    """A container whose DNS queries the standby is to answer."""

    netns_fd: int
    """A descriptor of the container's network namespace."""
    name_server: IPAddress | None
    view: ContainerView


class _InheritedNfqueue(TypedDict):
    """A container's queue as the standby gets it. As in the snapshot, keys may only be added."""

    socket_fd: int
    marker_fd: int
    marker: str
    networks: list[str]
    bridge_names: NotRequired[list[str]]
    project: NotRequired[str]
    addresses: NotRequired[list[str]]


class StandbyDnsProcess:
    """Starts the standby process, and takes containers over from the previous router's standby."""

    def __init__(self, api_socket: Path) -> None:
        self._api_socket = api_socket

    def is_serving_netns(self, namespace: int) -> bool:
        """Return whether a standby has been started for a network namespace, and has not been released."""
        return self._marker_path(namespace).exists()

    def stop_serving_netns(self, namespace: int) -> None:
        """Make the standby close its queue in a network namespace."""
        self._marker_path(namespace).unlink(missing_ok=True)

    def stop_serving_all(self) -> None:
        """Make the standby exit."""
        for marker in self._api_socket.parent.glob(f"{self._api_socket.stem}-dns-standby.*"):
            marker.unlink(missing_ok=True)

    async def start(self, clients: Sequence[InterceptedContainer], snapshot: DnsSnapshot) -> None:
        """Start the standby, and send it the DNS queries of `clients`; raise `EnvironmentFailure` on failure."""
        with ExitStack() as stack:
            sockets = await bind_standby_nfqueues([client.netns_fd for client in clients], stack)
            try:
                queues = [self._create_marker_file(*pair, stack) for pair in zip(clients, sockets, strict=True)]
                await _spawn_standby(queues, snapshot)
            except OSError as exc:
                raise EnvironmentFailure(f"cannot start the DNS standby: {exc}") from exc
        for client in clients:
            await redirect_to_standby(client.netns_fd, client.name_server)
        log.info("the DNS standby answers queries until the router is back", extra=fields(containers=len(clients)))

    def _create_marker_file(
        self, client: InterceptedContainer, queue_socket: socket.socket, stack: ExitStack
    ) -> _InheritedNfqueue:
        """Create a container's marker file, which stays open until `stack` is closed."""
        marker = self._marker_path(client.netns_fd)
        return {
            "socket_fd": queue_socket.fileno(),
            "marker_fd": stack.enter_context(marker.open("wb")).fileno(),
            "marker": str(marker),
            "networks": sorted(client.view.networks),
            "bridge_names": sorted(client.view.bridge_names),
            "project": client.view.project,
            "addresses": sorted(map(str, client.view.addresses)),
        }

    def _marker_path(self, namespace: int) -> Path:
        _, inode = namespace_identity(namespace)
        return self._api_socket.with_name(f"{self._api_socket.stem}-dns-standby.{inode}")


async def _spawn_standby(queues: Sequence[_InheritedNfqueue], snapshot: DnsSnapshot) -> None:
    """Start the standby process, and wait until it is ready."""
    launcher = await trio.run_process(
        [sys.executable, "-P", "-m", MODULE],
        stdin=json.dumps({"snapshot": snapshot, "queues": queues}).encode(),
        check=False,
        pass_fds=[descriptor for queue in queues for descriptor in (queue["socket_fd"], queue["marker_fd"])],
        env={name: value for name, value in os.environ.items() if name != "WEAVE_PASSWORD"},
        start_new_session=True,
    )
    if launcher.returncode:
        raise EnvironmentFailure(f"the DNS standby exited with status {launcher.returncode}")


# --- the standby process ----------------------------------------------------------------------------------------------


async def serve_queue_until_stopped(queue: _InheritedNfqueue, responder: Responder) -> None:
    """Answer a container's queries until its marker file is deleted, for at most `MAX_STANDBY_S`."""
    view = ContainerView(
        networks=frozenset(queue["networks"]),
        bridge_names=frozenset(queue.get("bridge_names", ())),
        project=queue.get("project", ""),
        addresses=frozenset(map(ip_address, queue.get("addresses", ()))),
    )
    answer = partial(responder.handle_intercepted_query, view=view)

    def has_marker() -> bool:
        return os.fstat(queue["marker_fd"]).st_nlink > 0  # by now, the path may belong to the next standby

    def remove_marker() -> None:
        if has_marker():
            Path(queue["marker"]).unlink(missing_ok=True)

    try:
        with socket.socket(fileno=queue["socket_fd"]) as queue_socket, trio.move_on_after(MAX_STANDBY_S):
            while has_marker():
                with trio.move_on_after(POLL_INTERVAL_S):
                    await serve_queries(queue_socket, answer, STANDBY_QUEUE)
    finally:
        remove_marker()


async def _serve_all_queues(queues: Sequence[_InheritedNfqueue], responder: Responder) -> None:
    async with trio.open_nursery() as nursery:
        for queue in queues:
            nursery.start_soon(serve_queue_until_stopped, queue, responder)


def _run_standby() -> None:
    handover = json.load(sys.stdin)
    responder = Responder(restore_snapshot(handover["snapshot"]))
    if os.fork() == 0:  # the exit of the parent reports readiness to the router
        trio.run(_serve_all_queues, handover["queues"], responder)


if __name__ == "__main__":
    process.run_and_exit("weave DNS standby", _run_standby)
