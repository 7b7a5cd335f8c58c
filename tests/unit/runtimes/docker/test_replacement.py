"""When a new container is ready, and which connections a drain waits for."""

from dataclasses import replace

import pytest

from weave.api.replacements import Phase
from weave.model.addresses import ip_address
from weave.runtimes.docker.containers.container import Inspection, parse_container
from weave.runtimes.docker.replacement import state
from weave.runtimes.docker.replacement.state import REPLACEMENT, Connection, Replacement, Traffic


@pytest.mark.parametrize(
    ("labels", "ports"),
    [
        ({"weave.site": "a.example.com 8080"}, {8080}),
        ({"weave.site": "a.example.com"}, set()),
        ({"weave.site": "a.example.com 99999"}, set()),
        ({"traefik.enable": "true", "traefik.http.services.a.loadbalancer.server.port": "0"}, set()),
        ({"weave.service": "shop 80:8080 53/udp 443"}, {8080, 443}),
        ({"weave.service": "Not a name!"}, set()),
        ({"traefik.enable": "true", "traefik.http.services.a.loadBalancer.server.port": "81"}, {81}),
        ({"traefik.enable": "true", "traefik.udp.services.a.loadbalancer.server.port": "53"}, set()),
        ({"traefik.http.services.a.loadbalancer.server.port": "81"}, set()),
    ],
)
def test_labels_name_the_tcp_ports(labels: dict[str, str], ports: set[int]) -> None:
    assert set(state.list_labelled_ports(labels)) == ports


@pytest.mark.parametrize(
    ("facts", "old_ports", "listening", "uptime_s", "reason"),
    [
        ({"health": "starting", "labelled_ports": {80}}, {80}, {80}, 9, "is not healthy"),
        ({"health": "healthy", "labelled_ports": {80}}, {80}, {81}, 0, ""),
        ({"health": "healthy"}, {80}, set(), 9, "listens on no port"),
        ({"health": "healthy"}, set(), set(), 0, ""),
        ({"labelled_ports": {80}}, {80, 9090}, {9090}, 9, "does not listen on port 80"),
        ({"labelled_ports": {80, 443}}, {80}, {80}, 9, "does not listen on port 443"),
        ({"labelled_ports": {9999}}, {80}, {80}, 0, ""),
        ({"labelled_ports": {8080}}, {80}, {80}, 9, "does not listen on port 8080"),
        ({"exposed_ports": {80, 443}}, {80, 9090}, {80}, 0, ""),
        ({"exposed_ports": {80, 443}}, {80, 9090}, {9090}, 9, "does not listen on port 80"),
        ({}, {80}, set(), 9, "listens on no port"),
        ({}, set(), set(), 4, "has not run for 5 s"),
        ({}, set(), set(), 5, ""),
    ],
)
def test_ready_means_healthy_or_else_listening(facts, old_ports, listening, uptime_s, reason) -> None:
    labels = {"weave.service": " ".join(map(str, ("web", *facts.get("labelled_ports", ()))))}
    new = Inspection(health_status=facts.get("health", ""), exposed_ports=frozenset(facts.get("exposed_ports", ())))
    required = state.choose_required_ports(parse_container({"Id": "new", "Labels": labels}, new), old_ports, {9999})
    replacement = Replacement(old="old", new="new", phase=Phase.STARTING, ports=old_ports, required_ports=required)
    assert state.explain_unready(replacement, new, listening, uptime_s) == reason


def test_only_a_check_that_the_old_container_passes_keeps_the_new_one_waiting() -> None:
    new = {"service a": "down", "service b": "starting", "site c": "draining"}
    assert state.find_failing_check({"service a": "down", "service b": "up"}, new) == "service b"
    assert state.find_failing_check({"service a": "down", "service b": "down"}, new) == ""


def test_a_stored_replacement_has_at_most_one_container_on_standby() -> None:
    begun = Replacement(old="old", new="new", phase=Phase.STARTING, addresses=(ip_address("fd00::2"),))
    stored = [REPLACEMENT.unpack(REPLACEMENT.pack(replace(begun, phase=phase))) for phase in Phase]
    assert stored[0] == begun
    assert [replacement.standby for replacement in stored] == ["new", "", "old", "old", "old", "", "new", ""]


def test_a_connection_with_further_requests_is_not_finite() -> None:
    request, download, keep_alive = (Connection(ip_address(f"10.32.0.{number}"), 40000, 80) for number in (1, 2, 3))
    traffic = Traffic(frozenset({request, keep_alive}), frozenset({download}), frozenset({keep_alive}))
    assert traffic.finite == {request, download}
    assert traffic.is_reused_by({keep_alive.client})
    assert not traffic.is_reused_by({request.client})
