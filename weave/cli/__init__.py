"""The `weave` command: parse the arguments, call the control API, print the response.

The modules for a command are imported only when it runs, so that `weave status` starts fast.
"""

import atexit
import gc

GC_THRESHOLD = 50_000
"""Allocations between garbage collections. With Python's default of 700, a command starts noticeably slower."""


def main() -> None:
    """Run the `weave` command and exit."""
    gc.set_threshold(GC_THRESHOLD)
    atexit.register(gc.freeze)  # skips the collections at interpreter shutdown
    try:
        from weave.cli.app import weave
        from weave.system.output import exit_on_write_error

        with exit_on_write_error("weave"):
            weave()
    except KeyboardInterrupt:  # before or after click's own handler: while modules are imported, or output is flushed
        raise SystemExit(130) from None
