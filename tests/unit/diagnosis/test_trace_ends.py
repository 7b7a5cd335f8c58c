"""Resolution of the source and destination arguments of a trace."""

from ipaddress import ip_address
from typing import Any

import pytest

from tests.unit.api.fake import ME, YOU, report
from weave.api.control import SecondaryInterfaceAttachment
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.errors import NotFound
from weave.api.report import EndpointReport, Report
from weave.api.text.completion import reject_secondary_ips
from weave.api.traffic.services import CHECK_INTERVAL_S, CHECK_TIMEOUT_S
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.endpoints import (
    UntestablePathError,
    find_endpoint_pairs,
    find_endpoints,
    is_hairpin,
    may_be_external_name,
    named_endpoint_at,
    normalise_address_argument,
    untested_source_notes,
)
from weave.diagnosis.trace.path import flow_with_target_port, parse_flow
from weave.errors import LocalError


def record(container: str, *addresses: str, local: bool = False, **labels: str) -> EndpointReport:
    return {
        "MAC": container,
        "Addresses": list(addresses),
        "ContainerID": container,
        "Interface": "ethwe",
        "Peer": ME if local else YOU,
        "NickName": "h1" if local else "h2",
        "Local": local,
        "Labels": {key.replace("__", "/").replace("_", "."): value for key, value in labels.items()},
    }


def network(*more: EndpointReport) -> Report:
    reported = report()
    reported["Endpoints"] += [record("weave:expose", "10.32.0.1/12", local=True), *more]
    return reported


@pytest.mark.parametrize(
    ("arg", "address"),
    [
        ("10.40.0.1", "10.40.0.1"),
        ("c2", "10.40.0.1"),
        ("C2.weave.local", "10.40.0.1"),
        ("c2.weave.local.", "10.40.0.1"),
        ("beef" * 16, "10.40.0.1"),
        ("beefb", "10.40.0.1"),
        ("host", "10.32.0.1"),
        ("h1", "10.32.0.1"),
        (ME, "10.32.0.1"),
        ("default/" + "beef" * 16, "10.40.0.1"),
        ("shop/web", "10.40.0.7"),
        ("lab/printer", "10.40.0.8"),
        ("10.32.0.99", "10.32.0.99"),
        ("192.0.2.1", "192.0.2.1"),
    ],
)
def test_an_argument_resolves_to_an_endpoint(arg: str, address: str) -> None:
    reported = network(
        record("4711", "10.40.0.7/12", io_kubernetes_pod_namespace="shop", io_kubernetes_pod_name="web"),
        record("printer", "10.40.0.8/12", weave_local__namespace="lab"),
    )
    one, other = find_endpoints(parse_status(reported), "10.32.0.9", arg)
    assert (str(one.address), str(other.address), other.user_argument) == ("10.32.0.9", address, arg)
    assert (other.overlay_endpoint is None) == (address in ("10.32.0.99", "192.0.2.1"))


def test_a_service_means_a_container_that_is_up_and_its_port() -> None:
    reported, states = network(), {"10.32.0.1": "down", "10.40.0.1": "up"}
    reported["Services"] = [
        {
            "Name": "shop",
            "Addresses": ["10.32.0.77"],
            "Ports": ["443:8443/tcp", "80:8080/tcp"],
            "Of": "web",
            "Check": "",
            "CheckHost": "",
            "CheckIntervalSeconds": CHECK_INTERVAL_S,
            "CheckTimeoutSeconds": CHECK_TIMEOUT_S,
            "Sticky": False,
            "Near": False,
            "Conflicts": [],
            "SecondsDown": 0,
            "Backends": [
                {"Address": address, "ContainerID": "", "NickName": "", "State": state, "Reason": ""}
                for address, state in states.items()
            ],
        }
    ]
    for arg in ("shop", "shop.weave.local", "10.32.0.77"):
        assert str(find_endpoints(parse_status(reported), "10.32.0.9", arg)[1].address) == "10.40.0.1"
        assert [
            flow_with_target_port(parse_status(reported), arg, parse_flow(port)).display_name
            for port in (None, "443", "icmp")
        ] == ["tcp/8080", "tcp/8443", "icmp"]
        assert flow_with_target_port(parse_status(reported), arg, parse_flow(None)).is_explicit_port, (
            "other ports of the backend must not count"
        )
        with pytest.raises(NotFound, match="the service shop has no port udp/80; it has 443:8443/tcp, 80:8080/tcp"):
            flow_with_target_port(parse_status(reported), arg, parse_flow("udp/80"))
    assert flow_with_target_port(parse_status(reported), "c2", parse_flow("80")).display_name == "tcp/80"
    reported["Services"][0]["Backends"] = []
    with pytest.raises(NotFound, match="shop has no backends"):
        find_endpoints(parse_status(reported), "c1", "shop")


@pytest.mark.parametrize(
    ("source", "destination", "message"),
    [
        ("c1", "nobody", "'nobody' is not an address, host, pod, container or name"),
        ("c1", "shop/web", "'shop/web' is not an address"),
        ("c1", "be", "'be' is not an address"),
        ("192.0.2.1", "c1", "no container or host has the source address 192.0.2.1"),
        ("c2", "10.40.0.1", "c2 and 10.40.0.1 are the same"),
        ("c2", "fd00::1", "c2 and fd00::1 have no address family in common"),
        ("c1", "six", "c1 and six have no address family in common"),
        ("c1", "twin", "2 containers match the prefix twin: twin-a, twin-b; use a longer prefix"),
    ],
)
def test_what_means_nothing_is_refused(source: str, destination: str, message: str) -> None:
    reported = network(record("six", "fd00::7/64"), record("twin-a", "10.40.0.3/12"), record("twin-b", "10.40.0.4/12"))
    with pytest.raises(LocalError, match=message.replace("?", r"\?")):
        find_endpoints(parse_status(reported), source, destination)


def test_an_unexposed_host_is_reported_with_the_fix() -> None:
    with pytest.raises(NotFound, match="weave expose"):
        find_endpoints(parse_status(report()), "c1", "host")


@pytest.mark.parametrize("arg", ["h2", "7a:00:00:00:00:02"])
def test_an_unexposed_peer_is_reported_with_the_fix(arg: str) -> None:
    reported = report()
    reported["Router"]["Peers"][0]["NickName"], reported["Router"]["Peers"][0]["Name"] = "h2", "7a:00:00:00:00:02"
    with pytest.raises(
        NotFound, match=f"the host {arg} has no address on the weave network; run `weave expose` on that host"
    ):
        find_endpoints(parse_status(reported), "c1", arg)


@pytest.mark.parametrize("name", ["db", "DB.", "my_db", "ext.example.org", "Ext.Example.org.", "db.weave.local"])
def test_every_name_is_external_without_weave_dns(name: str) -> None:
    assert may_be_external_name(parse_status(report(DNS=None)), name)


@pytest.mark.parametrize(
    ("arg", "expected"), [("::ffff:10.32.0.9", "10.32.0.9"), ("[fd00::1]", "fd00::1"), ("[db]", "[db]"), ("db", "db")]
)
def test_an_address_may_be_written_as_clients_accept_it(arg: str, expected: str) -> None:
    assert normalise_address_argument(arg) == expected


@pytest.mark.parametrize("destination", ["solo", "10.33.0.8", "::1", "fe80::1", "fe80::1%ethwe"])
def test_a_path_that_cannot_be_probed_is_no_fault(destination: str) -> None:
    with pytest.raises(UntestablePathError):
        find_endpoint_pairs(parse_status(network(record("solo", "10.33.0.8/12"))), "solo", destination, [])


def test_two_containers_with_one_address_are_a_fault() -> None:
    status = parse_status(network(record("one", "10.33.0.8/12"), record("two", "10.33.0.8/12")))
    with pytest.raises(LocalError, match="registered for several containers"):
        find_endpoint_pairs(status, "one", "two", [])


def test_names_do_not_resolve_without_dns() -> None:
    with pytest.raises(NotFound):
        find_endpoints(parse_status(report(DNS=None)), "10.32.0.9", "c2")


def test_addresses_of_one_subnet_go_before_those_of_one_family() -> None:
    reported = network(record("many", "fd00::8/64", "10.99.0.8/24", "10.33.0.8/12"))
    one, other = find_endpoints(parse_status(reported), "c1", "many")
    assert (str(one.address), str(other.address)) == ("10.32.0.10", "10.33.0.8")


def test_a_name_of_several_containers_is_traced_to_one_that_is_reachable() -> None:
    reported = network()
    assert reported["DNS"] is not None
    reported["DNS"]["Entries"].append(
        {
            "Hostname": "c2.weave.local.",
            "Origin": ME,
            "ContainerID": "c0ffee",
            "Address": "10.32.0.9",
            "Reachable": True,
        }
    )
    assert str(find_endpoints(parse_status(reported), "host", "c2")[1].address) == "10.32.0.9"


def test_addresses_of_one_container_can_be_traced() -> None:
    assert [str(end.address) for end in find_endpoints(parse_status(network()), "10.32.0.9", "10.32.0.10")] == [
        "10.32.0.9",
        "10.32.0.10",
    ]


def test_an_address_in_another_network_is_named() -> None:
    extras = [SecondaryInterfaceAttachment("c1", "net1", "shop/cameras", "", ("192.0.2.5/24",), "shop/web")]
    reject_secondary_ips(extras, ("10.32.0.5", "shop/web"))
    with pytest.raises(NotFound, match=r"192.0.2.5 is .* interface net1 of shop/web in the network shop/cameras"):
        reject_secondary_ips(extras, ("10.32.0.5", "192.0.2.5"))


SERVERS = [
    VirtualServer("shop", ip_address("10.32.0.77")),
    VirtualServer("shop", ip_address("192.0.2.50"), is_external_ip=True),
]


@pytest.mark.parametrize(
    ("source", "destination", "addresses"),
    [
        ("10.32.0.9", "shop", [("10.32.0.9", "10.32.0.77")]),
        ("10.32.0.9", "192.0.2.50", [("10.32.0.9", "192.0.2.50")]),
        ("lan", "shop", [("0.0.0.0", "192.0.2.50")]),
        ("203.0.113.7", "shop", [("203.0.113.7", "192.0.2.50")]),
    ],
)
def test_a_check_probes_the_address_that_the_client_uses(
    source: str, destination: str, addresses: list[tuple[str, str]]
) -> None:
    pairs = find_endpoint_pairs(parse_status(network()), source, destination, SERVERS)
    assert [(str(src.address), str(dst.address)) for src, dst in pairs if dst.virtual_server] == addresses


def test_a_check_uses_both_families_and_only_the_shared_network() -> None:
    reported = network(
        record("app", "10.50.0.2/24", "fd00::2/64"),
        record("app", "10.60.0.2/24"),
        record("front", "10.50.0.3/24", "fd00::3/64"),
    )
    assert [str(dst.address) for _, dst in find_endpoint_pairs(parse_status(reported), "front", "app", ())] == [
        "10.50.0.2",
        "fd00::2",
    ]


def test_a_name_stands_for_all_interfaces_of_its_container() -> None:
    reported = network(record("beef" * 16, "10.46.0.2/24"), record("db", "10.46.0.3/24"))  # inside 10.32.0.0/12
    for names in (("c2", "db"), ("db", "c2")):
        assert {str(end.address) for end in find_endpoints(parse_status(reported), *names)} == {
            "10.46.0.2",
            "10.46.0.3",
        }
    assert [str(dst.address) for _, dst in find_endpoint_pairs(parse_status(reported), "10.32.0.9", "c2", ())] == [
        "10.40.0.1"
    ]


def test_a_check_needs_one_end_on_the_weave_network() -> None:
    with pytest.raises(LocalError, match=r"neither lan nor 192\.0\.2\.1 is on the weave network"):
        find_endpoint_pairs(parse_status(network()), "lan", "192.0.2.1", SERVERS)


def test_a_backend_is_titled_with_a_name_that_no_other_container_has() -> None:
    reported = network()
    assert reported["DNS"] is not None
    row = reported["DNS"]["Entries"][0]
    reported["DNS"]["Entries"] = [
        {**row, "Hostname": f"{name}.weave.local.", "ContainerID": f"web{number}", "Address": f"10.40.0.{number}"}
        for name, number in (("web", 1), ("web", 2), ("canary", 2))
    ]
    assert [
        named_endpoint_at(parse_status(reported), ip_address(f"10.40.0.{number}")).user_argument for number in (1, 2)
    ] == ["web1", "canary"]


def test_a_container_is_titled_with_its_own_name_rather_than_an_alias() -> None:
    reported = network()
    assert reported["DNS"] is not None
    row = reported["DNS"]["Entries"][0]
    reported["DNS"]["Entries"] = [
        {**row, "Hostname": f"{name}.weave.local.", "ContainerID": "web", "Address": "10.40.0.1"}
        for name in ("db", "web")
    ]
    assert named_endpoint_at(parse_status(reported), ip_address("10.40.0.1")).user_argument == "web"


def test_a_port_range_is_reported_as_sampled() -> None:
    [found] = VirtualServer(
        "shop", ip_address("10.32.0.9"), port_ranges=(("tcp", range(8080, 8091)),)
    ).untested_port_range_warnings()
    assert (severity_of(found), found.cause) == ("doubt", "only the first port of tcp/8080-8090 was tested")


@pytest.mark.parametrize(("source", "count"), [("shop/web", 1), ("10.40.0.7", 0), ("host", 0), ("lan", 0)])
def test_a_source_that_matches_several_containers_gets_a_note(source: str, count: int) -> None:
    labels: dict[str, Any] = {"io_kubernetes_pod_namespace": "shop", "io_kubernetes_pod_name": "web"}
    status = parse_status(network(record("a1", "10.40.0.7/12", **labels), record("a2", "10.40.0.8/12", **labels)))
    senders = [src for src, _ in find_endpoint_pairs(status, source, "c2", [])]
    assert [note.text.partition(";")[0] for note in untested_source_notes(status, source, senders)] == [
        "shop/web matches 2 containers, but the probes came only from 10.40.0.7 on h2"
    ] * count


@pytest.mark.parametrize(
    ("client", "is_external_ip", "expected"),
    [("10.42.8.1", True, True), ("10.42.7.2", True, False), ("10.32.0.1", True, False), ("10.42.8.1", False, False)],
    ids=["another network", "the backend's network", "a host", "a service IP"],
)
def test_a_container_outside_the_backends_networks_is_a_hairpin_client(
    client: str, is_external_ip: bool, expected: bool
) -> None:
    containers = (record("web", "10.42.7.1/24"), record("api", "10.42.7.2/24"), record("blog", "10.42.8.1/24"))
    status, vip = parse_status(network(*containers)), ip_address("192.0.2.50")
    server = VirtualServer("shop", vip, backends=(ip_address("10.42.7.1"),), is_external_ip=is_external_ip)
    [(src, dst)] = find_endpoint_pairs(status, client, str(vip), [server])
    assert is_hairpin(status, src, dst) == expected
