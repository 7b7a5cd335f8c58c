"""The `weave` command: parse the arguments, call the control API, print the response.

`main` makes all imports lazy, so that a command loads only the modules that it uses, and `weave status` starts fast.
The setting belongs to this interpreter: a daemon that a command starts runs in a new interpreter, and imports eagerly.
"""

import atexit
import gc
import sys

GC_THRESHOLD = 50_000
"""Allocations between garbage collections. With Python's default of 700, a command starts noticeably slower."""


def main() -> None:
    """Run the `weave` command and exit."""
    gc.set_threshold(GC_THRESHOLD)
    atexit.register(gc.freeze)  # skips the collections at interpreter shutdown
    if "provision" not in sys.argv[1:]:  # it may upgrade this host, and a later import would mix two versions
        sys.set_lazy_imports("all")
    try:
        from weave.cli.app import weave
        from weave.system.output import exit_on_write_error

        with exit_on_write_error("weave"):
            weave()
    except KeyboardInterrupt:  # before or after click's own handler: while modules are imported, or output is flushed
        raise SystemExit(130) from None
