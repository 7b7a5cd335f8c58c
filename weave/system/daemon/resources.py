"""The router's file descriptor limit, its division among the components, and local resource exhaustion.

A component whose clients decide how many sockets it opens has a budget, so that it cannot starve the other components.
With `DESCRIPTOR_LIMIT` descriptors, each budget covers the component's own maximum. Budgets take effect only if the
hard limit is lower.
"""

import errno
import resource
from contextlib import suppress
from typing import Literal

from weave.errors import EnvironmentFailure

DESCRIPTOR_LIMIT = 16384
"""The soft limit that the router sets. The hard limit can be a billion, and some programs close every possible
descriptor when they start."""
Budget = Literal["dns_upstream", "dns_tcp", "api", "metrics", "health_checks", "namespaces"]
BUDGETS: dict[Budget, float] = {
    "dns_upstream": 1 / 4,
    "dns_tcp": 1 / 32,
    "api": 1 / 8,
    "metrics": 1 / 64,
    "health_checks": 1 / 16,
    "namespaces": 1 / 16,
}
"""Each component's share of the limit. The API, metrics and health checks can each have two instances. The remaining
quarter is for the mesh, netlink, the state file and child processes."""
EXHAUSTION_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

_INHERITED_LIMIT = resource.getrlimit(resource.RLIMIT_NOFILE)


class OutOfResources(EnvironmentFailure):
    """This process has run out of descriptors, memory or threads. The error says nothing about the remote side."""


def descriptor_limit() -> int:
    """Return the soft limit that `raise_descriptor_limit` sets."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(soft, min(hard, DESCRIPTOR_LIMIT))


def raise_descriptor_limit() -> None:
    """Raise the soft limit of this process to `DESCRIPTOR_LIMIT`, or to the hard limit if that is lower."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptor_limit(), hard))


def restore_descriptor_limit(pid: int) -> None:
    """Give a child process the limit that this process inherited, because select(2) fails above descriptor 1023.

    The limit is set after the child has started, because `preexec_fn` is unsafe in a process with threads.
    """
    with suppress(ProcessLookupError, PermissionError):  # the child has exited, or has changed its user
        resource.prlimit(pid, resource.RLIMIT_NOFILE, _INHERITED_LIMIT)


def max_concurrent_operations(component: Budget, wanted: int, *, descriptors_each: int = 1) -> int:
    """Return how many of `wanted` concurrent operations fit into a component's budget; at least one."""
    budget = int(descriptor_limit() * BUDGETS[component])
    return max(1, min(wanted, budget // descriptors_each))


def raise_if_out_of_resources(error: BaseException) -> None:
    """Raise `OutOfResources` if `is_exhaustion(error)`."""
    if is_out_of_resources(error):
        raise OutOfResources(str(error)) from error


def is_out_of_resources(error: BaseException | None) -> bool:
    """Return whether an error, or an error that caused it, is a lack of local descriptors, memory or threads."""
    while error is not None:
        if isinstance(error, OutOfResources) or (isinstance(error, OSError) and error.errno in EXHAUSTION_ERRNOS):
            return True
        error = error.__cause__
    return False
