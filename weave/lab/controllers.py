"""Run a policy controller on each host of a lab. All controllers read the same directory of manifests."""

import subprocess
import sys
import time
from pathlib import Path

from weave.api.client import Client
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.lab.lab import POLL_S, Lab
from weave.lab.state import load, lock_state

READY_DEADLINE_S = 30.0


def start_controllers(lab: Lab, policies: Path) -> list[str]:
    """Start `weave-npc` on the hosts where it is not running, and return their names once policy is enforced."""
    if not policies.is_dir():
        raise LocalError(f"{policies} is not a directory; create it, or pass another directory to --policy-dir")
    stopped = [host.name for host in lab.hosts() if not _is_npc_running(lab, host.name)]
    _start_npc(lab, stopped, str(policies.resolve()))
    return stopped


def restart_controller(lab: Lab, host: str) -> None:
    """Start the policy controller of a rebooted host again, if the lab had started one."""
    if (policy_dir := load(lab.name).hosts[host].policy_dir) is not None:
        _start_npc(lab, [host], policy_dir)


def _start_npc(lab: Lab, hosts: list[str], policy_dir: str) -> None:
    with lock_state(lab.name) as state:
        for host in hosts:
            state.hosts[host].policy_dir = policy_dir
            command, environment = lab.command(host, [sys.executable, "-m", "weave.npc", "--policy-dir", policy_dir])
            with npc_log_file(lab, host).open("ab") as output:
                subprocess.Popen(
                    command,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                )
    for host in hosts:
        _wait_ready(lab, host)


def npc_log_file(lab: Lab, host: str) -> Path:
    """Return the path of the log file of a host's policy controller."""
    return lab.log_file(host).with_name("npc.log")


def _read_npc_status(lab: Lab, host: str) -> dict[str, object]:
    response = Client(str(lab.npc_socket(host))).request_json("GET", "policy", "status")
    return response if isinstance(response, dict) else {}


def _is_npc_running(lab: Lab, host: str) -> bool:
    """Return whether a controller of the lab runs. The router's controller yields to such a controller."""
    try:
        return _read_npc_status(lab, host).get("started_by") != "router"
    except WeaveError:
        return False


def _wait_ready(lab: Lab, host: str) -> None:
    deadline = time.monotonic() + READY_DEADLINE_S
    reason = "the controller does not respond"
    while time.monotonic() < deadline:
        try:
            status = _read_npc_status(lab, host)
        except WeaveError:
            time.sleep(POLL_S)
            continue
        if status.get("ready") and status.get("started_by") != "router":
            return
        reason = str(status.get("trouble"))
        source = status.get("source")
        if isinstance(source, dict) and not source.get("well") and not source.get("synced"):
            break  # waiting does not make a file readable
        time.sleep(POLL_S)
    raise EnvironmentFailure(
        f"the policy controller of {host} does not enforce policy: {reason}; see {npc_log_file(lab, host)}"
    )
