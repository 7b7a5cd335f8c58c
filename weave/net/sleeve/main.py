"""The entry point of the sleeve process, `python -m weave.net.sleeve.main`.

The router sends the encryption keys through the sleeve's control socket, a unix socket.
"""

import argparse
import gc
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path
from types import FrameType

from weave.errors import WeaveError
from weave.logs import configure
from weave.model.addresses import parse_address
from weave.system.daemon.heap import freeze_loaded_objects
from weave.system.daemon.imports import guard_imports, use_built_in_hashes

PRIORITY = -10
"""The nice value of the sleeve. All container traffic waits for this process, so it runs before ordinary ones."""


def main() -> int:
    """Run until terminated. Return 0 after a graceful shutdown, and 1 if the host does not meet the requirements."""
    guard_imports()
    use_built_in_hashes()
    from weave.net.sleeve.process import SleeveProcess  # it imports `hashlib`

    parser = argparse.ArgumentParser(prog="weave-sleeve", allow_abbrev=False)
    parser.add_argument("--socket", type=Path, required=True)
    parser.add_argument("--device", required=True)
    parser.add_argument("--listen")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--most", type=int, required=True, help="largest UDP payload that this host's devices carry")
    parser.add_argument("--log-level", default="info")
    parser.add_argument("--log-format", default="text")
    args = parser.parse_args()
    configure(args.log_level, args.log_format)
    signal.signal(signal.SIGTERM, _exit_on_signal)
    try:
        process = SleeveProcess(
            socket=args.socket,
            device=args.device,
            port=args.port,
            max_payload=args.most,
            listen=parse_address(args.listen) if args.listen else None,
        )
        raise_cpu_priority(os.getpid())
        gc.collect()
        freeze_loaded_objects()
        process.run()
    except WeaveError as exc:
        sys.stderr.write(f"weave-sleeve: {exc}\n")
        return 1
    return 0


def raise_cpu_priority(pid: int) -> None:
    """Raise the CPU scheduling priority of a process, and of its autogroup if the kernel has autogroups."""
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, pid, PRIORITY)
    with suppress(OSError):
        Path(f"/proc/{pid}/autogroup").write_text(str(PRIORITY), encoding="ascii")


def _exit_on_signal(number: int, _: FrameType | None) -> None:
    raise SystemExit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
