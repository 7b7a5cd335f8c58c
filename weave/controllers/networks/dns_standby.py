"""The entry point that a router of 3.0.0 or earlier runs when it stops for an upgrade. Keep this module's name.

That router passes its records as JSON on standard input, and a second NFQUEUE socket for each container. It redirects
the queries to these queues once this program has exited with status 0. A forked DNS process then answers them, until
the upgraded router deletes the marker files.
"""

import fcntl
import json
import os
import socket
import sys
from collections.abc import Iterator
from functools import partial
from typing import Any

from weave.controllers.networks.dns_messages import OpenQueue, RecordUpdate
from weave.controllers.networks.dns_process import DnsProcess
from weave.controllers.networks.dns_queues import open_raw_sockets
from weave.dns.answer import ContainerView
from weave.dns.entry import SERVICE
from weave.dns.replica import LOCAL, REACHABLE, Row, RowKind, StoreSettings
from weave.model.addresses import ip_address
from weave.nft.routing import STANDBY_QUEUE
from weave.system.netns import run_on_new_thread, setns_and_run

_SIOCGSKNS = 0x894C
"""The ioctl that opens the network namespace of a socket."""


def convert_snapshot(snapshot: Any) -> Iterator[Row]:
    """Yield the rows for an earlier router's records."""
    yield (RowKind.SYNCED,)
    for record in snapshot["records"]:
        address = ip_address(record["address"])
        if record["container"] == SERVICE:
            is_fallback = record["address"] in snapshot.get("fallback_service_ips", ())
            yield RowKind.SERVICE, record["fqdn"], address.packed, is_fallback
        else:
            owner = LOCAL if record["is_local"] else REACHABLE
            yield RowKind.NAME, owner, record["fqdn"], address.packed, record["container"]
        if record["network"]:
            yield RowKind.NETWORK, f"{address}/{address.max_prefixlen}", record["network"]
        if not record["is_healthy"]:
            yield RowKind.UNHEALTHY_IP, address.packed
    for name, targets in snapshot.get("own_names", {}).items():
        yield RowKind.SITE, name  # a name without targets exists too
        yield from ((RowKind.OWN_NAME, name, target) for target in targets)


def _adopt_queue(process: DnsProcess, queue: Any) -> None:
    queue_socket = socket.socket(fileno=queue["socket_fd"])
    os.close(queue["marker_fd"])
    netns_fd = fcntl.ioctl(queue_socket, _SIOCGSKNS)
    sockets = run_on_new_thread(partial(setns_and_run, netns_fd, partial(open_raw_sockets, queue_socket)))
    inode = os.fstat(netns_fd).st_ino
    os.close(netns_fd)
    view = ContainerView(
        networks=frozenset(queue["networks"]),
        bridge_names=frozenset(queue.get("bridge_names", ())),
        project=queue.get("project", ""),
        addresses=frozenset(map(ip_address, queue.get("addresses", ()))),
    )
    request = OpenQueue(inode, STANDBY_QUEUE, len([*sockets]), netns_path="", marker_path=queue["marker"], view=view)
    process.open_queue(request, sockets)


def main() -> None:
    """Read the handover, and serve it in a child process."""
    handover = json.load(sys.stdin)
    snapshot = handover["snapshot"]
    process = DnsProcess(StoreSettings(snapshot["domain"], snapshot["ttl"]))
    process.handle_message(RecordUpdate(frozenset(convert_snapshot(snapshot))))
    for queue in handover["queues"]:
        _adopt_queue(process, queue)
    if os.fork() == 0:
        process.run()


if __name__ == "__main__":
    main()
