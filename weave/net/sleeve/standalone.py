"""The `weave-sleeve` command: runs the sleeve standalone, in a container separate from the router's.

A sleeve survives a restart of its router, but not the removal of the container that both run in. Where router
containers are replaced, as on Kubernetes, this command runs the sleeve, and the router gets `--sleeve-apart`.

The command waits until the router has created the TAP device and no other sleeve is listening. If the sleeve exits, the
command restarts it.
"""

import argparse
import logging
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import FrameType

from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.logs import configure, fields
from weave.model.addresses import parse_address
from weave.model.names import PeerName
from weave.net.host import inspection
from weave.net.model import DatapathConfig
from weave.net.sleeve.control.command import sleeve_command
from weave.netlink.connection import Netlink

log = logging.getLogger("weave.sleeve")

POLL_INTERVAL_S = 0.2
STOP_TIMEOUT_S = 5.0
"""How long a sleeve may take to exit before it is killed."""
PLACEHOLDER_PEER = PeerName("02:00:00:00:00:00")
"""A placeholder: only the device names of the configuration are used, and they do not depend on the peer."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of `weave-sleeve`."""
    standard = DatapathConfig(PLACEHOLDER_PEER)
    parser = argparse.ArgumentParser(
        prog="weave-sleeve",
        allow_abbrev=False,
        description="Run the sleeve of this host for a router that was started with --sleeve-apart. Options that "
        "the router also has must have the same values.",
    )
    add = parser.add_argument
    add(
        "--socket",
        type=Path,
        default=Path("/run/weave/weave-sleeve.sock"),
        metavar="PATH",
        help="unix socket for the router, in the directory of the router's own socket (default: %(default)s)",
    )
    add("--host", metavar="ADDRESS", help="underlay address to listen on (default: all)")
    add("--port", type=int, default=6783, help="UDP port of the sleeve, TCP port of the mesh (default: %(default)s)")
    add("--bridge", metavar="NAME", default=standard.bridge, help="bridge of the containers (default: %(default)s)")
    add("--vxlan-port", type=int, default=standard.port, help="UDP port of VXLAN (default: %(default)s)")
    add(
        "--log-level",
        metavar="LEVEL",
        default=os.environ.get("WEAVE_LOG_LEVEL", "info"),
        help="debug, info, warning or error (WEAVE_LOG_LEVEL; info)",
    )
    add("--log-format", choices=("text", "json"), default="text", help="log format (default: %(default)s)")
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run until terminated. Return 1 if the host does not meet the requirements."""
    args = build_parser().parse_args(argv)
    configure(args.log_level, args.log_format)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _exit_on_signal)
    config = DatapathConfig(PLACEHOLDER_PEER, bridge=args.bridge, port=args.vxlan_port)
    try:
        if os.geteuid() != 0:
            raise LocalError("weave-sleeve needs root to open the TAP device; run it with sudo")
        listen = parse_address(args.host) if args.host else None
        while True:
            while not should_start_sleeve(args.socket, config.sleeve):
                time.sleep(POLL_INTERVAL_S)
            with Netlink() as netlink:
                max_payload = inspection.max_udp_payload(netlink, config.devices)
            run(sleeve_command(args.socket, config.sleeve, listen, args.port, max_payload))
            time.sleep(POLL_INTERVAL_S)
    except WeaveError as exc:
        sys.stderr.write(f"weave-sleeve: {exc}\n")
        return 1


def should_start_sleeve(path: Path, device: str) -> bool:
    """Return whether the TAP device exists and no sleeve process is listening."""
    with suppress(OSError):
        socket.if_nametoindex(device)
        with socket.socket(socket.AF_UNIX) as caller:
            return caller.connect_ex(str(path)) != 0
    return False


def run(argv: Sequence[str]) -> None:
    """Run a sleeve child process until it exits. Terminate the child if this process exits first."""
    try:
        process = subprocess.Popen(argv, stdin=subprocess.DEVNULL)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot start a sleeve process: {exc.strerror}") from exc
    try:
        log.info("sleeve started", extra=fields(pid=process.pid))
        status = process.wait()
        log.warning("sleeve ended", extra=fields(pid=process.pid, status=status))
    finally:
        process.terminate()
        try:
            process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _exit_on_signal(number: int, _: FrameType | None) -> None:
    raise SystemExit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
