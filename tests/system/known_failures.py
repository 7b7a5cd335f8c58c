"""The cells that fail today, by cause. No I/O.

Each entry is strict: a cell to which it applies must fail, so a fix must narrow or remove the entry. The first entry
that applies names the cause. `python -m tests.system --list` shows the labs in which each cause appears.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from tests.system.containers import matrix as containers
from tests.system.containers.model import is_exempt_host, is_hairpin
from tests.system.matrix import Case

AnyCase = TypeVar("AnyCase", Case, containers.Case)


@dataclass(frozen=True, slots=True)
class KnownFailure(Generic[AnyCase]):
    """A fault of the product, and the cases in which it shows."""

    cause: str
    applies: Callable[[AnyCase], bool]
    is_certain: Callable[[AnyCase], bool] = lambda _: True
    """False for the cases in which timing decides whether the fault shows. These may pass."""


KNOWN_FAILURES: tuple[KnownFailure[Case], ...] = ()

CONTAINER_FAILURES: tuple[KnownFailure[containers.Case], ...] = (
    KnownFailure(
        "an external IP needs `weave expose`",
        lambda case: case.cell.path is containers.Path.EXTERNAL_IP and not case.state.setup.is_exposed,
    ),
    KnownFailure(
        "the external IP of a service in a Compose network reaches no backend on another host",
        lambda case: (
            case.cell.path is containers.Path.EXTERNAL_IP
            and case.state.setup.runtime is containers.Runtime.DOCKER
            and not containers.is_in(case.cell.server, containers.Network.SHARED)
        ),
    ),
    KnownFailure(
        "a service in a shared network also lists its backend's IP in a Compose network",
        lambda case: (
            case.cell.path in (containers.Path.SERVICE, containers.Path.EXTERNAL_IP)
            and case.cell.network is not containers.Network.COMPOSE
            and containers.is_in(case.cell.server, containers.Network.COMPOSE)
        ),
        is_certain=lambda _: False,
    ),
    KnownFailure(
        "with nested subnets, hairpin SNAT picks an unexpected host IP, so HTTP rules see an unknown client",
        lambda case: (
            (is_hairpin(case) or is_exempt_host(case))
            and case.state.has_policies
            and containers.is_selected(case.cell.server)
            and case.cell.traffic in (containers.Traffic.GET, containers.Traffic.POST)
        ),
        is_certain=lambda _: False,
    ),
)
"""The same for `tests.system.containers`. An entry excuses a missing answer, but never an answer to a denied probe."""


def fails_to_start(setup: containers.Setup, container: containers.Container) -> bool:
    """Return whether a lab must omit a container, because its start fails at random.

    That happens after `weave expose`, to a Docker container that is in two weave networks and publishes no port.
    """
    is_in_two_networks = container.kind is containers.Kind.BOTH and not container.is_published
    return is_in_two_networks and setup.is_exposed and setup.runtime is containers.Runtime.DOCKER
