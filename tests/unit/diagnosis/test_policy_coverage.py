"""`weave check` finds the interfaces and the containers that policy cannot govern."""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.unit.diagnosis.hosts import HOST1
from tests.unit.runtimes.podman.fake_podman import DEFAULT_DATABASE, add_process, store_config
from weave.api.diagnosis.severity import is_broken, severity_of
from weave.diagnosis.findings.policy_coverage import (
    closed_port_finding,
    list_containers_outside_weave,
    select_ungoverned_links,
    ungoverned_link_findings,
)
from weave.model.containers.runtime_containers import PublishedPort, RuntimeContainer
from weave.netlink.replies import NetworkDevice
from weave.runtimes.docker.containers.container import parse_container
from weave.runtimes.docker.containers.inventory import to_runtime_container
from weave.runtimes.podman.inventory import list_podman_containers

VETH = NetworkDevice(2, "eth1", "veth", True, False, 1500, "", 0, 7, 0, "", None, {}, b"")


@pytest.mark.parametrize(
    ("link", "is_reported"),
    [
        (VETH, True),
        (replace(VETH, kind="macvlan"), True),
        (replace(VETH, kind="", peer_nsid=None), True),
        (replace(VETH, name="ethwe0"), False),
        (replace(VETH, is_up=False), False),
        (replace(VETH, master=3), False),
        (replace(VETH, kind="", peer_nsid=None, is_loopback=True), False),
        (replace(VETH, kind="wireguard", peer_nsid=None), False),
    ],
)
def test_only_an_interface_that_leaves_the_namespace_bypasses_policy(link: NetworkDevice, is_reported: bool) -> None:
    assert bool(select_ungoverned_links([link], {"ethwe0"})) == is_reported


def test_an_interface_is_broken_only_if_a_policy_selects_its_container() -> None:
    [finding] = ungoverned_link_findings(HOST1, "db", [VETH], ["default/db"])
    assert (is_broken(finding), "db" in finding.cause, "eth1" in finding.cause) == (True, True, True)
    assert list(ungoverned_link_findings(HOST1, "db", [VETH], [])) == []


def docker_container(name: str, mode: str, *ports: object) -> RuntimeContainer:
    entry = {
        "Id": name,
        "State": "running",
        "Names": [f"/other/{name}-link", f"/{name}"],
        "HostConfig": {"NetworkMode": mode},
        "NetworkSettings": {"Networks": {} if ":" in mode else {mode: {}}},
        "Ports": ports,
    }
    return to_runtime_container(parse_container(entry), has_userland_proxy=True)


def test_a_docker_container_is_outside_weave_if_it_has_other_connectivity() -> None:
    modes = {"a": "shop", "b": "host", "c": "backend", "d": "none", "e": "container:a", "f": "container:c"}
    containers = [docker_container(name, mode) for name, mode in modes.items()]
    assert [(container.name, networks) for container, networks in list_containers_outside_weave(containers, {"a"})] == [
        ("b", "the host's network"),
        ("c", "the network backend"),
        ("f", "the network backend"),
    ]


@pytest.mark.parametrize(("rule", "code"), [("{}", "published-port-closed"), ("", "published-port-denied")])
def test_a_closed_port_is_a_note(rule: str, code: str) -> None:
    ports = [{"IP": ip, "PrivatePort": 80, "PublicPort": 8080, "Type": "tcp"} for ip in ("0.0.0.0", "::")]
    container = docker_container("db", "shop", *ports, {"PrivatePort": 81, "Type": "tcp"})
    closed = {"ports": ["tcp/80"], "policies": ["default/db"], "kind": "NetworkPolicy", "rule": rule}
    finding = closed_port_finding(HOST1, container, closed)
    assert (finding.code, severity_of(finding), "port 8080:80/tcp of db" in finding.cause) == (code, "note", True)


def test_podman_lists_the_containers_that_have_a_conmon_on_this_host(tmp_path: Path) -> None:
    native, bridged, other_host, stopped = (character * 64 for character in "abcd")
    for pid, container in enumerate((native, bridged, other_host), 1):
        root = add_process(tmp_path, pid, "conmon", "-c", container)
        (tmp_path / "self/ns/net").touch()
        (root.parent / "ns/net").symlink_to(tmp_path / ("self" if container == other_host else "self/ns/net"))
    for container in (native, other_host, stopped):
        store_config(root / DEFAULT_DATABASE, container, spec={"linux": {"namespaces": [{"type": "pid"}]}})
    ports = [{"host_ip": "", "host_port": 8080, "container_port": 80, "range": 2, "protocol": "tcp"}]
    store_config(root / DEFAULT_DATABASE, bridged, createNetNS=True, networkMode="bridge", newPortMappings=ports)
    first, second = (container.networking for container in list_podman_containers(tmp_path))
    assert (first.uses_host_network, second.uses_host_network, second.network_names) == (True, False, ("bridge",))
    assert second.published_ports == (PublishedPort("tcp", None, 8080, 80), PublishedPort("tcp", None, 8081, 81))
