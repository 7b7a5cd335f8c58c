"""Resolving a command-line argument to a container."""

import json
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from weave.cli.containers import resolve, runtime_files
from weave.cli.containers.resolve import (
    is_netns_name_invalid_for_dns,
    list_container_and_netns_names,
    resolve_container_or_raw_id,
    resolve_running_container,
)
from weave.cli.containers.runtime_files import ResolvedContainer
from weave.errors import LocalError

ME = os.getpid()
ID = "c0ffee" * 10 + "c0ff"


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Have one named namespace, and no runtime."""
    (tmp_path / "netns").mkdir()
    (tmp_path / "netns" / "blue").write_text("")
    (tmp_path / "netns" / "odd_name").write_text("")
    (tmp_path / "netns" / "odd.name").write_text("")
    monkeypatch.setattr(resolve, "NAMED_NAMESPACES", (str(tmp_path / "netns"),))
    monkeypatch.setattr(resolve, "RUNTIME_SOCKETS", {})
    monkeypatch.setattr(resolve, "PODMAN_STATE", str(tmp_path / "libpod"))
    monkeypatch.setattr(runtime_files, "CONTAINERD_TASKS", tmp_path / "tasks")
    monkeypatch.setattr(runtime_files, "NERDCTL_NAMES", tmp_path / "nerdctl")
    monkeypatch.setattr(
        runtime_files,
        "OCI_STATES",
        ((tmp_path / "runc", "state.json", "init_process_pid"), (tmp_path / "crun", "status", "pid")),
    )
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    return tmp_path


def test_names_a_namespace(machine: Path) -> None:
    path = f"{machine}/netns/blue"
    assert (
        resolve_running_container("blue")
        == resolve_running_container(path)
        == resolve_running_container(f"{machine}/./netns/blue")
        == ResolvedContainer("blue", path, "blue")
    )


def test_name_that_is_no_host_name_is_not_registered(machine: Path) -> None:
    assert resolve_running_container("odd_name").fqdn == "odd_name", "the name service takes it"
    assert resolve_running_container("odd.name").fqdn is None
    assert [
        is_netns_name_invalid_for_dns(resolve_running_container(word))
        for word in ("blue", "odd_name", "odd.name", f"pid:{ME}")
    ] == [False, False, True, False]


@pytest.mark.parametrize("form", ["{}", "pid:{}", "/proc/{}/ns/net"])
def test_names_a_process(form: str) -> None:
    assert resolve_running_container(form.format(ME)) == ResolvedContainer(f"pid:{ME}", f"/proc/{ME}/ns/net")


def test_other_path_becomes_one_word(tmp_path: Path) -> None:
    path = tmp_path / "somewhere"
    path.write_text("")
    assert resolve_running_container(str(path)) == ResolvedContainer(str(path).strip("/").replace("/", "_"), str(path))


@pytest.mark.parametrize("word", ["nothing", "pid:4194305", "/run/netns/gone", "4194305"])
def test_error_explains_how_to_specify_a_container(word: str) -> None:
    with pytest.raises(LocalError, match=r"no container|not running"):
        resolve_running_container(word)


@pytest.mark.parametrize(("word", "ident"), [("gone", "gone"), ("pid:4194305", "pid:4194305"), ("4194305", "4194305")])
def test_identify_accepts_a_removed_container(word: str, ident: str) -> None:
    assert resolve_container_or_raw_id(word).owner_id == ident


def test_identify_accepts_the_path_of_a_deleted_namespace(machine: Path) -> None:
    assert resolve_container_or_raw_id(f"{machine}/netns/gone").owner_id == "gone"


@contextmanager
def runtime(path: Path, status: int, document: object, *refusals: str) -> Iterator[list[bytes]]:
    """Answer one request as Docker does, in chunks; refuse others before it with status 400 and these messages."""
    asked: list[bytes] = []

    def work() -> None:
        for code, value in (*((400, {"message": refusal}) for refusal in refusals), (status, document)):
            body = json.dumps(value).encode()
            connection, _ = listener.accept()
            with connection:
                asked.append(connection.recv(4096))
                connection.sendall(
                    b"HTTP/1.1 %d OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n"
                    % (code, len(body), body)
                )

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(os.fspath(path))
        listener.listen()
        thread = threading.Thread(target=work)
        thread.start()
        yield asked
        thread.join(10)


def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "docker.sock"
    monkeypatch.setattr(resolve, "RUNTIME_SOCKETS", {str(path): "Docker"})
    return path


@pytest.mark.parametrize(
    ("config", "fqdn"),
    [
        ({"Hostname": "web", "Domainname": "weave.local"}, "web.weave.local"),
        ({"Hostname": "web", "Domainname": ""}, "web"),
        ({"Hostname": ID[:12], "Domainname": ""}, "shop"),
        ({}, "shop"),
    ],
)
def test_queries_the_runtime(
    config: dict[str, str], fqdn: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    document = {"Id": ID, "Name": "/shop", "Config": config, "State": {"Pid": ME}, "HostsPath": "/x/hosts"}
    with runtime(docker(tmp_path, monkeypatch), 200, document) as asked:
        assert resolve_running_container("web") == ResolvedContainer(ID, f"/proc/{ME}/ns/net", fqdn, "/x/hosts")
    assert asked[0].startswith(b"GET /v1.24/containers/web/json HTTP/1.1\r\n")


@pytest.mark.parametrize(
    "refusal",
    [
        "client version 1.24 is too old. Minimum supported API version is 1.44, please upgrade your client",
        "client version 1.24 is too new. Maximum supported API version is 1.44",
    ],
)
def test_uses_the_version_that_the_runtime_names(refusal: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    document = {"Id": ID, "Config": {}, "State": {"Pid": ME}}
    with runtime(docker(tmp_path, monkeypatch), 200, document, refusal) as asked:
        assert resolve_running_container("web").owner_id == ID
    assert [request.split()[1] for request in asked] == [b"/v1.24/containers/web/json", b"/v1.44/containers/web/json"]


def test_a_socket_without_a_listener_does_not_end_the_search(machine: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stopped, running = machine / "docker.sock", machine / "podman.sock"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(os.fspath(stopped))
    monkeypatch.setattr(resolve, "RUNTIME_SOCKETS", {str(stopped): "Docker", str(running): "Podman"})
    with runtime(running, 200, {"Id": ID, "Config": {}, "State": {"Pid": ME}}):
        assert resolve_running_container("web").owner_id == ID
    with pytest.raises(LocalError, match=r"there is no container 'web'.*are not running: Docker \(.*docker.sock"):
        resolve_running_container("web")


def test_names_the_runtime_that_does_not_answer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolve, "RUNTIME_TIMEOUT_S", 0.1)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(os.fspath(docker(tmp_path, monkeypatch)))
        listener.listen()
        with pytest.raises(LocalError, match=r"cannot query Docker at .*docker.sock for container web: "):
            resolve_running_container("web")


@pytest.mark.parametrize(
    ("status", "document", "complaint"),
    [
        (404, {"message": "No such container"}, "there is no container 'web'"),
        (500, {"message": "down"}, "Docker .* cannot inspect container web"),
        (200, {"Id": ID, "Config": {}, "State": {"Pid": 0}}, "web is not running"),
        (200, {"Id": ID}, "is missing"),
        (200, [], "cannot inspect"),
    ],
)
def test_runtime_that_cannot_help(
    status: int, document: object, complaint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with runtime(docker(tmp_path, monkeypatch), status, document), pytest.raises(LocalError, match=complaint):
        resolve_running_container("web")


def test_identify_finds_a_stopped_container_by_its_id(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    document = {"Id": ID, "Config": {}, "State": {"Pid": 0}}
    with runtime(docker(tmp_path, monkeypatch), 200, document):
        assert resolve_container_or_raw_id("web").owner_id == ID


@pytest.mark.parametrize(
    ("file", "content"),
    [
        (f"tasks/k8s.io/{ID}/init.pid", str(ME)),
        (f"runc/{ID}/state.json", json.dumps({"id": ID, "init_process_pid": ME})),
        (f"crun/{ID}/status", json.dumps({"pid": ME})),
    ],
    ids=["containerd", "Podman with runc", "Podman with crun"],
)
def test_runtimes_without_a_socket_are_known_by_their_files(machine: Path, file: str, content: str) -> None:
    (machine / file).parent.mkdir(parents=True)
    (machine / file).write_text(content)
    assert (
        resolve_running_container(ID)
        == resolve_running_container(ID[:12])
        == ResolvedContainer(ID, f"/proc/{ME}/ns/net")
    )
    with pytest.raises(LocalError, match="there is no container"):
        resolve_running_container(ID[:8])


def test_nerdctl_names_its_containers(machine: Path) -> None:
    names = machine / "nerdctl" / "1935db59" / "names" / "default"
    names.mkdir(parents=True)
    (names / "web").write_text(ID)
    task = machine / "tasks" / "default" / ID
    task.mkdir(parents=True)
    (task / "init.pid").write_text(f"{ME}\n")
    assert resolve_running_container("web") == ResolvedContainer(ID, f"/proc/{ME}/ns/net")


def test_an_ambiguous_id_prefix_is_rejected(machine: Path) -> None:
    for ending in ("a", "b"):
        task = machine / "tasks" / "default" / (ID[:-1] + ending)
        task.mkdir(parents=True)
        (task / "init.pid").write_text(str(ME))
    with pytest.raises(LocalError, match="use the full ID"):
        resolve_running_container(ID[:20])


@pytest.mark.parametrize("content", ["", "{", "[]", "{}", '{"pid": "x"}', '{"pid": -1}'])
def test_corrupt_runtime_files_are_ignored(machine: Path, content: str) -> None:
    (machine / "crun" / ID).mkdir(parents=True)
    (machine / "crun" / ID / "status").write_text(content)
    with pytest.raises(LocalError, match="there is no container"):
        resolve_running_container(ID)


def test_podman_is_asked_by_its_command_where_it_has_no_socket(machine: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    described = [{"Id": ID, "Config": {"Hostname": "web"}, "State": {"Pid": ME}, "HostsPath": "/etc/hosts"}]
    (machine / "libpod").mkdir()
    podman = machine / "podman"
    podman.write_text(f"#!/bin/sh\n[ \"$3\" = web ] || exit 125\ncat <<'EOF'\n{json.dumps(described)}\nEOF\n")
    podman.chmod(0o755)
    monkeypatch.setenv("PATH", str(machine), prepend=":")
    assert resolve_running_container("web") == ResolvedContainer(ID, f"/proc/{ME}/ns/net", "web", "/etc/hosts")
    with pytest.raises(LocalError, match="there is no container"):
        resolve_running_container("other")


def test_names_of_running_containers_are_known(machine: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with runtime(docker(machine, monkeypatch), 200, [{"Names": ["/web", "/db"]}, {"Names": ["/shop"]}]) as asked:
        assert list_container_and_netns_names() == ["blue", "db", "odd.name", "odd_name", "shop", "web"]
    assert asked[0].startswith(b"GET /v1.24/containers/json HTTP/1.1\r\n")


def test_a_runtime_that_cannot_list_its_containers_is_left_out(machine: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with runtime(docker(machine, monkeypatch), 500, {"message": "down"}):
        assert list_container_and_netns_names() == ["blue", "odd.name", "odd_name"]


@pytest.mark.parametrize(("labels", "owner_id"), [({"weave.allow": "web"}, ID), ({"app": "db"}, f"pid:{ME}")])
def test_a_process_stands_for_its_container_if_that_has_a_policy_label(
    machine: Path, monkeypatch: pytest.MonkeyPatch, labels: dict[str, str], owner_id: str
) -> None:
    path = machine / "docker.sock"
    monkeypatch.setattr(resolve, "RUNTIME_SOCKETS", {str(path): "Docker"})
    monkeypatch.setattr(resolve, "list_pids", lambda: [os.getppid()])
    cgroups = {os.getppid(): f"0::/system.slice/docker-{ID}.scope".encode(), ME: b"0::/"}
    monkeypatch.setattr(resolve, "read_process_file", lambda pid, _name: cgroups[pid])
    description = {"Id": ID, "Name": "/db", "State": {"Running": True, "Pid": ME}, "Config": {"Labels": labels}}
    with runtime(path, 200, description):
        assert resolve_running_container(f"pid:{ME}").owner_id == owner_id
