"""Serve the API of a fake router that becomes ready after 0.2 s."""

import os
import sys
from pathlib import Path

import trio

from tests.unit.api.fake import FakeControl
from weave.router.http_servers import serve


async def main():
    control = FakeControl(is_ready=False)
    async with trio.open_nursery() as nursery:
        await nursery.start(serve, control, Path(os.environ["WEAVE_SOCKET"]))
        print("password", os.environ.get("WEAVE_PASSWORD"), "arguments", sys.argv[1:], flush=True)
        await trio.sleep(0.2)
        control.is_ready = True
        await control.stopped.wait()
        nursery.cancel_scope.cancel()


trio.run(main)
