"""Report the process state to systemd with the datagram protocol of sd_notify(3), and ask why it stops the process.

Without a service manager nothing happens. A failed notification is only a warning; the unit's own timeout then
applies.
"""

import logging
import os
import socket
from collections.abc import Mapping

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.system.commands import run_program

log = logging.getLogger("weave.systemd")

READY = "READY=1"
STOPPING = "STOPPING=1"
ALIVE = "WATCHDOG=1"
LIST_JOBS_DEADLINE_S = 2.0


def notify(state: str) -> bool:
    """Send systemd one state notification, such as `READY=1`; return whether it was sent."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return False
    if address.startswith("@"):
        address = "\0" + address[1:]  # the abstract name space, as sd_notify(3) writes it
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as there:
            there.sendto(state.encode(), address)
    except OSError as exc:
        log.warning("cannot send a status notification to systemd", extra=fields(state=state, reason=exc.strerror))
        return False
    return True


async def ping_watchdog() -> None:
    """Ping the systemd watchdog periodically from the event loop; return at once if there is no watchdog."""
    interval = watchdog_interval(os.environ, os.getpid())
    while interval is not None:
        notify(ALIVE)
        await trio.sleep(interval)


async def is_unit_stopping_without_restart() -> bool:
    """Return whether systemd is stopping this service for good: at `systemctl stop`, or at a shutdown of the host.

    SIGTERM is the same for `systemctl restart`; only the type of systemd's job differs.
    """
    if not await trio.Path("/run/systemd/system").is_dir():
        return False
    try:
        jobs = await run_program(
            ["systemctl", "list-jobs", "--no-legend", "--full"], b"", None, "check the PATH", LIST_JOBS_DEADLINE_S
        )
        cgroups = await trio.Path("/proc/self/cgroup").read_text()
    except (EnvironmentFailure, OSError) as exc:
        log.warning(
            "cannot ask systemd whether the host is shutting down; assuming a restart", extra=fields(reason=exc)
        )
        return False
    return has_stop_job(jobs.stdout.decode(errors="replace"), cgroups)


def has_stop_job(jobs: str, cgroups: str) -> bool:
    """Return whether `systemctl list-jobs` shows a shutdown, or a stop of the unit that /proc/self/cgroup names."""
    units = {name for line in cgroups.splitlines() for name in line.split("/")}
    queued = [line.split()[1:3] for line in jobs.splitlines()]
    return ["shutdown.target", "start"] in queued or any([unit, "stop"] in queued for unit in units)


def watchdog_interval(environ: Mapping[str, str], pid: int) -> float | None:
    """Return the seconds between watchdog pings, half of the watchdog timeout (sd_watchdog_enabled(3))."""
    microseconds = environ.get("WATCHDOG_USEC", "")
    if not microseconds.isdecimal() or int(microseconds) == 0 or environ.get("WATCHDOG_PID", str(pid)) != str(pid):
        return None
    return int(microseconds) / 2e6
