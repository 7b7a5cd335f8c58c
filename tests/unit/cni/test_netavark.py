"""netavark's requests are parsed or refused, and the executable speaks netavark's protocol."""

import json
import subprocess
import sys
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from weave import __version__
from weave.cni import netavark
from weave.cni.errors import CniError
from weave.cni.reading import JsonFields
from weave.cni.request import decode_request
from weave.controllers.cni.spool import DIRECTORY, spool_file_name
from weave.install.layout import PLUGIN_SCRIPT
from weave.runtimes.published_ports.ruleset import published_ports_table

RANGE = ip_network("10.32.0.0/12")
MESH = {"name": "mesh", "id": "ab", "driver": "weave", "ipam_options": {"driver": "host-local"}}
SETUP = {
    "container_id": "c0" * 32,
    "container_name": "web_1",
    "network": MESH,
    "network_options": {"interface_name": "eth0", "aliases": ["web", "c0" * 6]},
}


ROUTE = {"destination": "192.0.2.0/24", "gateway": "10.32.0.9"}


@pytest.mark.parametrize(
    ("settings", "complaint"),
    [
        ({"subnets": [{"subnet": "10.44.0.0/24", "gateway": "10.44.0.1"}]}, "omit --gateway"),
        ({"subnets": [{"subnet": "10.44.0.0/24", "future": 1}]}, r"subnets\[0\].future"),
        ({"options": {"isolate": "true"}}, "no option 'isolate'"),
        ({"options": {"mtu": "big"}}, "number of bytes"),
        ({"routes": [{"destination": "192.0.2.0/24", "route_type": "blackhole"}]}, "blackhole routes"),
        ({"routes": [{"destination": "192.0.2.0/24"}]}, "gateway is missing"),
        ({"routes": [{**ROUTE, "table": 7}]}, r"routes\[0\].table"),
        ({"network_dns_servers": ["192.0.2.53"]}, "--dns"),
        ({"ipam_options": {"future": "x"}}, "ipam_options.future"),
        ({"future": True}, "does not support future"),
    ],
)
def test_create_refuses_what_weave_cannot_provide(settings: dict[str, object], complaint: str) -> None:
    with pytest.raises(CniError, match=complaint):
        netavark.parse_create_request(JsonFields({**MESH, **settings}))


@pytest.mark.parametrize(
    "settings",
    [
        {"future": 1},
        {"network_options": {"options": {"host_interface_name": "x"}}},
        {"port_mappings": [{"host_port": 1, "container_port": 1, "future": 1}]},
        {"network": {**MESH, "routes": [{**ROUTE, "route_type": "prohibit"}]}},
    ],
)
def test_setup_refuses_unknown_fields(settings: dict[str, object]) -> None:
    with pytest.raises(CniError, match="does not support"):
        netavark.parse_setup_request(JsonFields({**SETUP, **settings}))


def test_empty_unknown_fields_and_unicast_routes_are_accepted() -> None:
    network = {**MESH, "future": None, "routes": [{**ROUTE, "route_type": "unicast"}]}
    assert len(netavark.parse_setup_request(JsonFields({**SETUP, "network": network, "later": []})).network.routes) == 1


@pytest.mark.parametrize(
    ("servers", "is_usable"),
    [(["192.0.2.53"], True), (["127.0.0.53"], True), (["127.0.0.1", "::1"], False), ([], False)],
)
def test_podman_cannot_use_a_name_server_on_the_hosts_loopback(servers: list[str], is_usable: bool) -> None:
    assert netavark.can_use_host_name_servers(servers) == is_usable


def test_port_ranges_and_host_ips_become_map_elements() -> None:
    mappings = netavark.read_port_mappings(
        JsonFields(
            {
                "port_mappings": [
                    {"host_ip": "", "host_port": 8080, "container_port": 80, "protocol": "tcp", "range": 2},
                    {"host_ip": "127.0.0.1", "host_port": 53, "container_port": 53, "protocol": "udp", "range": 1},
                ]
            }
        )
    )
    table = published_ports_table([(ip_address("10.32.0.9"), item) for item in mappings], [RANGE], "weave")
    elements = {item.name: item.elements for item in table.sets}
    assert elements["any_tcp4"] == {"8080 : 10.32.0.9 . 80", "8081 : 10.32.0.9 . 81"}
    assert elements["bound_udp4"] == {"127.0.0.1 . 53 : 10.32.0.9 . 53"}


def plugin(directory: Path, *words: str) -> tuple[int, str]:
    done = subprocess.run(
        [sys.executable, "-ISE", PLUGIN_SCRIPT, *words],
        input=json.dumps(SETUP),
        text=True,
        env={"WEAVE_SOCKET": str(directory / "weave.sock")},
        capture_output=True,
        check=False,
    )
    return done.returncode, done.stdout


def test_info_needs_no_router(tmp_path: Path) -> None:
    assert json.loads(plugin(tmp_path, "info")[1]) == {"version": __version__, "api_version": "1.0.0"}


def test_teardown_without_a_router_is_spooled(tmp_path: Path) -> None:
    assert plugin(tmp_path, "teardown", "/run/netns/x") == (0, "")
    spooled = tmp_path / DIRECTORY / spool_file_name(netavark.PLUGIN, "c0" * 32, "eth0")
    assert decode_request(spooled.read_bytes()).environment["CNI_COMMAND"] == "DEL"


def test_errors_have_netavarks_format(tmp_path: Path) -> None:
    status, output = plugin(tmp_path, "setup")
    assert (status, list(json.loads(output))) == (1, ["error"])


@pytest.mark.parametrize("requested", [[], [{"subnet": "10.44.0.0/24"}]])
def test_a_stored_network_records_whether_weave_chose_its_subnet(requested: list[dict[str, str]]) -> None:
    definition = JsonFields(MESH | {"subnets": requested})
    stored = netavark.build_create_response(definition, [ip_network("10.44.0.0/24")], has_dns=True)
    network = netavark.parse_setup_request(JsonFields(SETUP | {"network": stored})).network
    assert network.has_automatic_subnets == (not requested)
