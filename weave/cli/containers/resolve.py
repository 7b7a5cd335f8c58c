"""Resolve a command-line argument to a container.

The argument is the path of a network namespace, a process (`pid:4711` or `4711`), a namespace of `ip netns`, a workload
(`shop/web`), or the name or ID of a container. Docker and Podman are queried through their sockets. The containers of
containerd, of nerdctl, and of a Podman without a socket are found in the runtime's state files. The router identifies a
container by its full runtime ID, by its namespace name, or by `pid:4711`. A container with a policy label
always has its runtime ID.
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
from typing import cast

from weave.api.client import NotRunning, Unreachable, decode_json, exchange
from weave.api.diagnosis.ignored_labels import close_misspelt_policy_labels
from weave.api.http.http1 import HttpResponse, encode_request, request_path
from weave.cli.containers.runtime_files import ResolvedContainer, find_container_in_state_files
from weave.cli.containers.workloads import find_container_id
from weave.errors import LocalError
from weave.model.containers.policy_labels import has_policy_labels
from weave.system.linux.procfs import list_pids, read_process_file

NAMED_NAMESPACES = ("/run/netns", "/var/run/netns")
RUNTIME_SOCKETS = {
    "/run/host-docker/docker.sock": "Docker",  # in the router's container, where the next socket may be stale
    "/var/run/docker.sock": "Docker",
    "/run/podman/podman.sock": "Podman",
}
API_VERSION = "1.24"
"""The oldest API version of Docker and Podman. A newer Docker rejects this version, and names its own minimum."""
PODMAN_STATE = "/run/libpod"
"""This directory exists if Podman was used since the machine started."""
RUNTIME_TIMEOUT_S = 10.0
_VERSION = re.compile(r"\b\d{1,3}\.\d{1,3}\b")
_CONTAINER_ID = re.compile(rb"\b[0-9a-f]{64}\b")
_PROCESS = re.compile(r"/proc/(\d+)/ns/net")
_HOST_NAME = re.compile(r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?", re.IGNORECASE)
"""The pattern of a valid DNS label. A name with a dot would be in another domain."""


def resolve_container_or_raw_id(argument: str) -> ResolvedContainer:
    """Resolve an argument to a container that may be stopped, for commands that need only the ID."""
    return _resolve_container(argument, []) or ResolvedContainer(argument, None)


def resolve_running_container(argument: str) -> ResolvedContainer:
    """Resolve an argument to a running container; raise `LocalError` if there is none."""
    stopped: list[str] = []
    target = _resolve_container(argument, stopped)
    if target is None:
        skipped = f"; these runtimes are not running: {', '.join(stopped)}" if stopped else ""
        raise LocalError(
            f"there is no container {argument!r}: specify a network namespace (a path or an `ip netns` "
            "name), a process (pid:4711), or a running container of Docker, Podman, nerdctl or "
            f"containerd{skipped}"
        )
    if target.netns is None or not os.path.exists(target.netns):
        raise LocalError(
            f"{argument} is not running: it has no network namespace{_describe_netns(target.netns)}; start it first"
        )
    return target


def _describe_netns(netns: str | None) -> str:
    return f" at {netns}" if netns else ""


def is_netns_name_invalid_for_dns(target: ResolvedContainer) -> bool:
    """Return whether the target is an `ip netns` namespace with a name that is not a valid DNS label."""
    return target.fqdn is None and target.netns is not None and os.path.dirname(target.netns) in NAMED_NAMESPACES


def _resolve_container(argument: str, stopped: list[str]) -> ResolvedContainer | None:
    """Resolve an argument to a container. Append the name of each runtime with a stale socket to `stopped`."""
    if not argument:
        raise LocalError("the name of the container is empty")
    process = argument.removeprefix("pid:")
    if not os.path.exists(argument) and (owner_id := find_container_id(argument, is_local=True)):
        return _resolve_container(owner_id, stopped) or ResolvedContainer(owner_id, None)
    if "/" in argument:
        return _identify_owner(_container_from_netns_path(os.path.normpath(argument)), stopped)
    if process.isdecimal() and (argument.startswith("pid:") or os.path.exists(f"/proc/{process}")):
        return _identify_owner(_container_from_netns_path(f"/proc/{process}/ns/net"), stopped)
    for directory in NAMED_NAMESPACES:
        if os.path.exists(f"{directory}/{argument}"):
            return _identify_owner(_container_from_netns_path(f"{directory}/{argument}"), stopped)
    return _query_runtimes(argument, stopped)


def _identify_owner(target: ResolvedContainer, stopped: list[str]) -> ResolvedContainer:
    """Return the container in a network namespace if it has a policy label, which must apply however it is named."""
    for container_id in _list_container_ids(target.netns or ""):
        container = _query_runtimes(container_id, stopped)
        if container is not None and has_policy_labels(close_misspelt_policy_labels(container.labels)):
            return container
    return target


def _list_container_ids(netns: str) -> list[str]:
    """Return the container IDs in the cgroups of a network namespace's processes, except those of this process."""
    ids: set[bytes] = set()
    with contextlib.suppress(OSError):  # the caller reports a missing namespace
        wanted = os.stat(netns)
        for pid in list_pids():
            with contextlib.suppress(OSError):  # the process has exited
                if os.path.samestat(os.stat(f"/proc/{pid}/ns/net"), wanted):
                    ids.update(_CONTAINER_ID.findall(read_process_file(pid, "cgroup")))
        ids.difference_update(_CONTAINER_ID.findall(read_process_file(os.getpid(), "cgroup")))
    return sorted(map(bytes.decode, ids))


def _query_runtimes(argument: str, stopped: list[str]) -> ResolvedContainer | None:
    for socket_path, runtime in _runtime_sockets().items():
        try:
            target = _inspect_container(socket_path, runtime, argument)
        except NotRunning:  # the socket still exists after its runtime has exited
            stopped.append(f"{runtime} ({socket_path})")
            continue
        if target is not None:
            return target
    return find_container_in_state_files(argument) or _inspect_with_podman(argument)


def _container_from_netns_path(path: str) -> ResolvedContainer:
    if match := _PROCESS.fullmatch(path):
        return ResolvedContainer(f"pid:{match[1]}", path)
    directory, _, name = path.rpartition("/")
    if directory in NAMED_NAMESPACES:
        return ResolvedContainer(name, path, name if _HOST_NAME.fullmatch(name) else None)
    return ResolvedContainer(path.strip("/").replace("/", "_"), path)


def _runtime_sockets() -> dict[str, str]:
    """Map each existing container runtime socket to the runtime's name; the socket in `DOCKER_HOST` comes first."""
    host = os.environ.get("DOCKER_HOST", "")
    chosen = host.removeprefix("unix://") if host.startswith("unix://") else ""
    sockets = {
        **({chosen: RUNTIME_SOCKETS.get(chosen, "the runtime of DOCKER_HOST")} if chosen else {}),
        **RUNTIME_SOCKETS,
    }
    return {path: runtime for path, runtime in sockets.items() if os.path.exists(path)}


def _inspect_container(socket_path: str, runtime: str, argument: str) -> ResolvedContainer | None:
    """Inspect a container through Docker's API; return None if the runtime has no such container."""
    response = _query_runtime(socket_path, runtime, f"container {argument}", argument, "json")
    if response.status == 404:
        return None
    where = f"{runtime} ({socket_path})"
    container = decode_json(response)
    if response.status != 200 or not isinstance(container, dict):
        raise LocalError(
            f"{where} cannot inspect container {argument}: status {response.status}, {response.text.strip()[:200]}"
        )
    try:
        return _container_from_inspect_json(container)
    except (KeyError, TypeError) as exc:
        raise LocalError(
            f"cannot read the response of {where} for container {argument}: field {exc} is missing"
        ) from exc


def list_container_and_netns_names() -> list[str]:
    """Return the names of this host's containers and network namespaces. Ignore runtimes that do not respond."""
    names = {name for directory in NAMED_NAMESPACES if os.path.isdir(directory) for name in os.listdir(directory)}
    for socket_path, runtime in _runtime_sockets().items():
        with contextlib.suppress(LocalError, KeyError, TypeError, ValueError):
            listed = json.loads(_query_runtime(socket_path, runtime, "its containers", "json").text)
            names.update(name.removeprefix("/") for container in listed for name in container["Names"])
    return sorted(names)


def _query_runtime(socket_path: str, runtime: str, api_path: str, *arguments: str) -> HttpResponse:
    """Send a request to a container runtime with Docker API version `API_VERSION`.

    If the runtime rejects that version, retry with the version that its error message names.
    """
    response = _send_runtime_request(socket_path, runtime, api_path, API_VERSION, *arguments)
    if response.status == 400:
        named = [version for version in _VERSION.findall(response.text) if version != API_VERSION]
        response = _send_runtime_request(socket_path, runtime, api_path, named[0], *arguments) if named else response
    return response


def _send_runtime_request(socket_path: str, runtime: str, api_path: str, version: str, *arguments: str) -> HttpResponse:
    path = request_path(f"v{version}", "containers", *arguments)
    request = encode_request("GET", path, accept="application/json", content_type=None, body=b"")
    try:
        return exchange(socket_path, request, RUNTIME_TIMEOUT_S)
    except NotRunning:
        raise
    except Unreachable as exc:
        reason = "no permission" if isinstance(exc.__cause__, PermissionError) else str(exc.__cause__) or "no response"
        raise LocalError(
            f"cannot query {runtime} at {socket_path} for {api_path}: {reason}; check that the runtime responds, "
            "and run this command as root"
        ) from exc


def _inspect_with_podman(argument: str) -> ResolvedContainer | None:
    """Inspect a container with the `podman` command, because Podman usually runs without a socket."""
    if argument.startswith("-") or shutil.which("podman") is None or not os.path.isdir(PODMAN_STATE):
        return None
    try:
        done = subprocess.run(
            ["podman", "container", "inspect", argument],
            capture_output=True,
            text=True,
            check=False,
            timeout=RUNTIME_TIMEOUT_S,
        )
        described = json.loads(done.stdout) if done.returncode == 0 else []
        return _container_from_inspect_json(described[0]) if described else None
    except (subprocess.TimeoutExpired, ValueError, KeyError, TypeError, IndexError) as exc:
        raise LocalError(f"`podman container inspect {argument}` failed: {exc!r}") from exc


def _container_from_inspect_json(container: dict[str, dict[str, object]]) -> ResolvedContainer:
    owner_id = str(container["Id"])
    config = container["Config"]
    process = container["State"]["Pid"]
    host_name = str(config.get("Hostname") or "")
    domain = str(config.get("Domainname") or "")
    is_own_name = bool(host_name) and (bool(domain) or not owner_id.startswith(host_name))
    name = str(container.get("Name") or "").strip("/")
    if is_own_name:
        fqdn = f"{host_name}.{domain}".strip(".")
    elif _HOST_NAME.fullmatch(name):
        fqdn = name
    else:
        fqdn = None
    netns = f"/proc/{process}/ns/net" if process else None
    labels = cast("dict[str, str]", config.get("Labels") or {})
    return ResolvedContainer(owner_id, netns, fqdn, str(container.get("HostsPath") or "") or None, labels)
