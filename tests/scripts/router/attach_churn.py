"""Attach and detach containers until killed. Arguments: descriptors of the host's and the container's namespace."""

import sys
from ipaddress import ip_interface
from pathlib import Path

import trio

from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.net.model import AttachRequest, DatapathConfig

host, inside = int(sys.argv[1]), Path(f"/proc/self/fd/{sys.argv[2]}")


async def main():
    async with Datapath.open(DatapathConfig(PeerName("02:00:00:00:00:01")), netns=host) as path:
        print("open", flush=True)
        for n in range(1, 250):
            await path.attach(AttachRequest(f"c{n}", inside, (ip_interface(f"10.32.1.{n}/12"),), interface=f"e{n}"))
            if n % 3 == 0:
                await path.detach(f"c{n}", f"e{n}")


trio.run(main)
