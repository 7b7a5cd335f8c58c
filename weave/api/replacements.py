"""The replacement of a container, as the control API reports it."""

from enum import StrEnum
from typing import TypedDict


class Phase(StrEnum):
    """What the router does next. A container on standby gets no requests through DNS, sites and services."""

    STARTING = "starting"
    """The new container is on standby until it is ready."""
    SWITCHING = "switching"
    """Both containers get requests, until all sites and services have the new container."""
    DRAINING = "draining"
    """The old container is on standby, and answers its open requests."""
    DRAINED = "drained"
    """Without a new container: the old container stays on standby until the caller stops it."""
    STOPPING = "stopping"
    """The old container stops. The new container gets its IPs and its name."""
    ABORTING = "aborting"
    """The new container has failed, and stops."""
    ENDED = "ended"


class ReplacementReport(TypedDict):
    """One replacement."""

    Old: str
    """A container's ID; empty if the router only waits for the new container."""
    New: str
    """A container's ID; empty if the router only drains the old container."""
    Phase: str
    Error: str
