"""Entry points of `weave-kube`, `weave-npc` and `weave-sleeve`. Lazy imports avoid a traceback on ctrl-c."""

import sys
from importlib import import_module
from typing import NoReturn

INTERRUPTED = 130
"""The conventional exit status after SIGINT."""


def _run_module_main(module: str, *, defers_openssl: bool = True) -> NoReturn:
    try:
        from weave.system.daemon.imports import defer_openssl_imports, guard_imports

        guard_imports()
        if defers_openssl:
            defer_openssl_imports()
        sys.exit(import_module(module).main())
    except KeyboardInterrupt:
        raise SystemExit(INTERRUPTED) from None


def kube() -> NoReturn:
    """Run `weave-kube`, the agent of a Kubernetes node."""
    _run_module_main("weave.kube.main", defers_openssl=False)  # it always uses TLS


def npc() -> NoReturn:
    """Run `weave-npc`, the policy controller."""
    _run_module_main("weave.npc.main")


def sleeve() -> NoReturn:
    """Run `weave-sleeve`, which runs the userspace encrypted tunnel in its own container."""
    _run_module_main("weave.net.sleeve.standalone")
