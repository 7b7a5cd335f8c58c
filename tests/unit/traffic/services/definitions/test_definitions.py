"""Service definitions: gossip, stored forms, changes, and drains."""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from tests.unit.controllers.presence.snapshots import connected_presence
from weave.api.errors import Conflict, NotFound
from weave.api.traffic.services import ServiceSpec, parse_service_label
from weave.api.traffic.via import forwarder_selector
from weave.controllers.hosts.directory import HostDirectory
from weave.controllers.lww import VersionedValue
from weave.errors import LocalError
from weave.mesh.views import PeerView
from weave.model.addresses import parse_address, parse_ip_interface
from weave.model.names import PeerName
from weave.traffic.services.backends.drains import find_container
from weave.traffic.services.definitions.changes import describe_changes
from weave.traffic.services.definitions.named_hosts import HAS_VIA, require_capable_hosts
from weave.traffic.services.gossip import (
    Backend,
    BackendState,
    Service,
    decode_backends,
    decode_definition,
    encode_backends,
    encode_definition,
)
from weave.wire import expect_map, pack, unpack

CONTAINERS = {"c0ffee": {"web", "web1", "10.32.0.2"}, "c0de": {"web", "web2", "10.32.0.3"}}


def service(label: str) -> Service:
    return Service(parse_service_label(label), (parse_ip_interface("10.32.0.9/12"),))


@pytest.mark.parametrize(
    ("label", "stored"),
    [
        ("shop 80:8080 http:/up", {"p": ["80:8080/tcp"], "c": "http:8080/up"}),
        ("shop 53/udp", {"p": ["53/udp"], "c": "none"}),
        ("shop 443 https:/up", {"p": ["443/tcp"], "c": "tcp:443", "k": ["https:443/up", "", 2, 1]}),
        ("shop 53/udp dns check-interval=9", {"p": ["53/udp"], "c": "none", "d": [53, 9, 1]}),
        ("shop 80-81", {"p": ["80/tcp", "81/tcp"], "c": "tcp:80", "r": ["80-81/tcp"]}),
    ],
)
def test_a_definition_is_read_in_its_current_form_and_as_weave_3_stored_it(label: str, stored: dict) -> None:
    entry = VersionedValue(1, service(label))
    assert decode_definition("shop", encode_definition(entry)) == entry
    common = {"v": 1, "a": ["10.32.0.9/12"], "m": entry.value.spec.selector, "s": False, "n": False}
    assert decode_definition("shop", pack(common | stored)) == entry


def test_a_draining_backend_is_listed_as_down() -> None:
    backend = Backend(parse_address("10.32.0.2"), BackendState.DRAINING)
    assert expect_map(unpack(encode_backends([backend])), "backends")["b"] == [[backend.address.packed, 2, ""]]
    assert decode_backends(encode_backends([backend])) == (backend,)


def test_a_change_names_the_options_that_were_omitted() -> None:
    before = replace(service("shop 80 http:/up external-ip=any"), external_ips=(parse_address("192.168.1.50"),))
    assert describe_changes(before, before) == []
    assert describe_changes(before, service("shop 80 443 sticky")) == [
        "ports changed from 80/tcp to 80/tcp,443/tcp",
        "health check changed from http:80/up to tcp:80; to restore the old value, repeat the command with "
        "--check http:80/up",
        "sticky changed from off to on",
        "external IP changed from 192.168.1.50 to none; to restore the old value, repeat the command with "
        "--external-ip 192.168.1.50",
    ]


@pytest.mark.parametrize("word", ["c0ffee", "c0f", "WEB1", "10.32.0.2"])
def test_a_backend_is_found_by_id_name_or_address(word: str) -> None:
    assert find_container("shop", word, CONTAINERS) == "c0ffee"


@pytest.mark.parametrize(("word", "error"), [("web", Conflict), ("c0", Conflict), ("db", NotFound), ("", NotFound)])
def test_an_ambiguous_or_unknown_backend_is_refused(word: str, error: type[Exception]) -> None:
    with pytest.raises(error):
        find_container("shop", word, CONTAINERS)


@pytest.mark.parametrize(
    ("label", "check"), [("dns 80 53:5353/udp dns", "dns:5353"), ("dns 53 dns", "dns:53"), ("dns 80 dns:54", "dns:54")]
)
def test_a_dns_check_uses_the_first_udp_port(label: str, check: str) -> None:
    assert str(service(label).spec.health_check) == check


def test_the_options_that_only_an_operator_sets_survive_gossip_and_are_listed_as_changes() -> None:
    before = service("nas 445")
    spec = replace(
        before.spec,
        selector=forwarder_selector("nas"),
        targets=("192.168.1.20", "nas.lan"),
        via_hosts=("home1", "home2"),
        site="nas.example.com",
        publish_hosts=("vps",),
    )
    entry = VersionedValue(1, after := replace(before, spec=spec))
    assert decode_definition("nas", encode_definition(entry)) == entry
    assert (
        "via hosts changed from home1,home2 to none; to restore the old value, repeat the command with "
        "--via home1,home2"
    ) in describe_changes(after, before)


def peer_view(nickname: str, features: Mapping[str, object]) -> PeerView:
    return PeerView(PeerName(nickname), nickname, 1, "", False, True, 6783, 3, 3, (), (), features, ())


def require_hosts(spec: ServiceSpec, present: ServiceSpec | None, peers: list[PeerView]) -> None:
    directory = HostDirectory({})
    directory.merge_peer_records(peers)
    directory.update_matches(connected_presence(peers[0].name, (peer.name for peer in peers if peer.reachable)))
    require_capable_hosts(spec, present, peers, directory)


CURRENT = {HAS_VIA: True}
VIA = replace(service("nas 445").spec, selector=forwarder_selector("nas"), targets=("nas.lan",), via_hosts=("home1",))
PUBLISHED = replace(service("mail 25").spec, publish_hosts=("home1",))


@pytest.mark.parametrize("spec", [VIA, PUBLISHED])
@pytest.mark.parametrize(
    ("peers", "error"),
    [
        ([peer_view("home2", CURRENT)], "home1: no host has that nickname"),
        ([peer_view("home1", CURRENT), peer_view("HOME1", CURRENT)], "2 hosts have that nickname"),
    ],
)
def test_a_service_is_refused_with_the_host_that_cannot_serve_it(
    spec: ServiceSpec, peers: list[PeerView], error: str
) -> None:
    with pytest.raises(LocalError, match=error):
        require_hosts(spec, None, peers)


def test_a_host_that_has_turned_off_its_role_is_refused_as_via_host() -> None:
    with pytest.raises(Conflict, match="--no-via"):
        require_hosts(VIA, None, [peer_view("home1", {HAS_VIA: False})])
    require_hosts(VIA, None, [peer_view("home1", CURRENT), peer_view("vps", {HAS_VIA: False})])


def test_a_service_can_be_edited_while_one_of_its_hosts_is_down() -> None:
    require_hosts(VIA, VIA, [peer_view("vps", CURRENT)])
