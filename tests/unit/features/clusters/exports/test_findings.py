"""Imported services in `weave check`."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

from tests.unit.diagnosis.trace_inputs import network
from weave.api.diagnosis.severity import severity_of
from weave.diagnosis.checks.vip_check import _virtual_server_paths_to_probe
from weave.diagnosis.status import parse_status
from weave.features.clusters.exports.findings import build_virtual_server, explain_missing_backends
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool

IP, FIRST, SECOND = map(ip_address, ("10.32.0.3", "10.48.0.1", "10.48.0.2"))
HTTP = Frontend(IP, "tcp", 80)
SERVER = build_virtual_server("shop/web", IP, {HTTP: Pool((BackendAddress(FIRST, 8080), BackendAddress(SECOND, 9090)))})


def test_backends_in_other_clusters_are_probed_only_on_their_own_target_port() -> None:
    assert SERVER.target_port("tcp", 80) == 8080
    assert SERVER.backends_to_probe(ip_address("10.32.0.9"), ip_network("10.32.0.0/12")) == [FIRST]


def test_weave_check_without_arguments_probes_no_imported_service() -> None:
    server = replace(SERVER, backends=(ip_address("10.40.0.1"),))
    assert not list(_virtual_server_paths_to_probe(parse_status(network()), [server]))
    assert list(_virtual_server_paths_to_probe(parse_status(network()), [replace(server, is_clusterset_ip=False)]))


def test_a_service_without_backends_is_broken() -> None:
    [step] = explain_missing_backends("shop/web", ["east"], {HTTP: Pool(())})
    assert (severity_of(step), step.cause) == (
        "broken",
        "the imported service shop/web has no ready backend that this host can use",
    )
