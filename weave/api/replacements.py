"""The replacement of a container, as the control API reports it."""

from enum import StrEnum
from typing import TypedDict

MAX_HOLD_S = 30
"""How long new connections wait for a successor. Traefik and most database drivers give up at about this time."""
STABLE_S = 5
"""How long a container without a health check must stay up. Compose's `monitor` has this default."""
PLACEHOLDER_PREFIX = "hold:"
"""The prefix of the container id of the empty network namespace that has a replica's IPs during a hold."""
EXIT_IP_IN_USE = 3
"""The exit status of `weave replace --ip` if another service has taken the IP, so that no repetition can succeed."""


class Order(StrEnum):
    """Who stops the old container and starts its successor, and when."""

    START_FIRST = "start-first"
    STOP_FIRST = "stop-first"
    RECREATE = "recreate"
    """Compose recreates the drained container, and starts the successor. The router holds SYNs around that."""
    MOVE = "move"
    """The caller stops the drained container. The router holds SYNs until the successor on another host is ready."""
    MANUAL = "manual"
    """The caller starts the new container, or stops the drained container."""


class Phase(StrEnum):
    """What the router does next. A container on standby gets no requests through DNS, sites and services."""

    STARTING = "starting"
    """The new container is on standby until it is ready."""
    SWITCHING = "switching"
    """The new container gets requests. The router waits until all sites and services have it."""
    DRAINING = "draining"
    """The old container is on standby, and answers its open requests."""
    DRAINED = "drained"
    """The old container stays on standby until the caller stops it."""
    STOPPING = "stopping"
    """The old container stops. The new container gets its IPs and its name."""
    HOLDING = "holding"
    """The old container is gone, and the new container starts. New connections wait until it is ready."""
    ABORTING = "aborting"
    """The replacement has failed. The new container stops, and the old container serves again."""
    ENDED = "ended"


class ReplacementReport(TypedDict):
    """One replacement."""

    Old: str
    """A container's ID; empty if the router only waits for the new container."""
    New: str
    """A container's ID; empty if the router only drains the old container, or Compose has not yet recreated it."""
    Phase: str
    Error: str


class ReadinessReport(TypedDict):
    """Whether a container is ready."""

    Reason: str
    """Why the container is not ready, such as `does not listen on port 80`; empty if it is ready."""
    HasFailed: bool
    """Waiting is useless."""
    IsStable: bool
    """The container has a health check, or has stayed up for `STABLE_S`. Until then, a deployment watches it."""
    Ports: list[int]
    """The TCP ports on which the container listens, or else those of its predecessor."""
