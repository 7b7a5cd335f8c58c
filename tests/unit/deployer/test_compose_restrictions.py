"""The restrictions for which `weave compose up` refuses a project."""

import pytest

from weave.deployer.compose.planning import restrictions
from weave.deployer.compose.project import Project
from weave.deployer.compose.state import HostState

ALLOW = {"weave.allow": "web"}
SITE = {"traefik.enable": "true", "traefik.http.routers.photos.rule": "Host(`photos.example.com`)"}
NETWORKS = {
    "default": {"name": "shop_default"},
    "local": {"name": "shop_local", "driver": "bridge"},
    "lan": {"name": "lan", "external": True},
}


def inspected(driver: str, network_id: str, subnet: str) -> dict:
    return {"Driver": driver, "Id": network_id.ljust(64, "0"), "IPAM": {"Config": [{"Subnet": subnet}]}}


EXISTING = {"other": inspected("bridge", "aaaaaaaaaaaa", "172.17.0.0/16"), "lan": {"Driver": "macvlan"}}


def build_state(*, was_deployed: bool = False, **networks: dict) -> HostState:
    return HostState({}, "/srv", networks=EXISTING | networks, was_deployed=was_deployed)


def build_project(db: dict, **default: object) -> Project:
    joined = {"networks": {"default": None}}
    services = {"db": db if "network_mode" in db else joined | db, "vpn": joined | {"labels": {"weave.egress": "a"}}}
    networks = NETWORKS | {"default": NETWORKS["default"] | default}
    return Project({"name": "shop", "services": services, "networks": networks}, {"h1": ("db", "vpn")})


def list_swap_risks(project: Project, state: HostState, rules: str = "") -> str:
    keys = restrictions.select_first_swaps(project, "h1", {"h1": state})
    return "".join(restrictions.list_swap_risks(project, "h1", keys, state, rules))


@pytest.mark.parametrize(
    ("db", "expected"),
    [
        ({"labels": {"weave.alow": "web"}}, "services.db.labels has 'weave.alow'; correct it to weave.allow"),
        ({"labels": {"weave.egress: db": ""}}, "correct it to weave.egress"),
        ({"labels": ALLOW, "network_mode": "host"}, "cannot enforce with network_mode: host"),
        ({"labels": ALLOW, "network_mode": "service:vpn"}, "move the label to vpn"),
        ({"labels": ALLOW, "networks": {"local": None}}, "with only bridge networks"),
        ({"labels": ALLOW, "networks": {"default": None, "lan": None}}, "in the macvlan network lan"),
        ({"labels": SITE | {"traefik.http.routers.photo.middlewares": "login"}}, "routers.photo.middlewares'"),
        ({"labels": SITE | {"treafik.http.routers.photos.middlewares": "login"}}, "begin with traefik.http"),
    ],
)
def test_a_label_without_effect_is_named(db: dict, expected: str) -> None:
    [message] = restrictions.list_unenforced_labels(build_project(db), {"h1": build_state()})
    assert expected in message


@pytest.mark.parametrize(
    "db",
    [
        {"labels": {"weave.role": "db", "web.allow": "all", "weave.egress-ip": "192.0.2.1"}},
        {"labels": ALLOW, "networks": {"default": None, "local": None}},
        {"labels": ALLOW, "network_mode": "none"},
        {"labels": {"weave.egress": "a"}, "network_mode": "service:vpn"},
        {"network_mode": "host"},
        {"labels": SITE | {"traefik.http.middlewares.unused.basicauth.users": "u:p"}},
    ],
)
def test_other_labels_are_accepted(db: dict) -> None:
    assert list(restrictions.list_unenforced_labels(build_project(db), {"h1": build_state()})) == []


def test_only_a_site_label_beside_a_login_depends_on_the_type_of_the_proxy() -> None:
    site, login = {"weave.site": "photos.example.com"}, {"traefik.http.routers.photos.middlewares": "login"}
    projects = [build_project({"labels": SITE | labels}) for labels in (site, login, site | login)]
    assert list(map(restrictions.list_sites_with_logins, projects)) == [[], [], ["db"]]


@pytest.mark.parametrize(
    "db", [{"cap_add": ["NET_ADMIN"]}, {"privileged": True}, {"cap_add": ["ALL"], "network_mode": "service:vpn"}]
)
def test_a_service_that_can_set_rules_needs_an_explicit_driver_once(db: dict) -> None:
    assert "the service db can set rules for eth0" in list_swap_risks(build_project(db), build_state())
    assert not list_swap_risks(build_project(db, driver="weave"), build_state())
    assert not list_swap_risks(build_project(db), build_state(was_deployed=True))
    assert not list_swap_risks(build_project(db), build_state(shop_default={"Driver": "weave"}))


def test_a_bridge_option_needs_an_explicit_driver() -> None:
    project = build_project({}, driver_opts={"com.docker.network.bridge.name": "br-cameras"})
    assert "`driver: weave` in networks.default" in list_swap_risks(project, build_state())


@pytest.mark.parametrize(
    ("rules", "is_refused"),
    [
        ("-A DOCKER-USER -i br-0123456789ab -d 192.168.1.9/32 -j DROP", True),
        ("-A DOCKER-USER -i br-+ -j CONFINE", True),
        ("-A DOCKER-USER -s 172.19.0.0/16 -j REJECT --reject-with icmp-port-unreachable", True),
        ("-A INPUT -s 10.40.0.5/32 -j DROP", True),
        ('table inet filter {\n\tchain forward {\n\t\tiifname "br-0123456789ab" drop', True),
        ("-A DOCKER-USER -i br-aaaaaaaaaaaa -j DROP", False),
        ("-A DOCKER-USER -s 172.17.0.0/16 -j DROP", False),
        ("-A DOCKER-USER -d 172.16.0.0/12 -j ufw-docker-logging-deny", False),
        ("-A DOCKER-USER -i eth0 ! -s 192.168.1.0/24 -j DROP", False),
        ("-A DOCKER-ISOLATION-STAGE-2 -o br-0123456789ab -j DROP", False),
        ("-A FORWARD -i br-0123456789ab ! -o br-0123456789ab -j ACCEPT", False),
        ("*raw\n-A PREROUTING -d 172.19.0.2/32 ! -i br-0123456789ab -j DROP", False),
        ("table inet weave_isolation {\n\tchain forward {\n\t\tip saddr 10.40.0.0/24 drop", False),
    ],
)
def test_a_host_rule_for_the_bridge_needs_an_explicit_driver(rules: str, is_refused: bool) -> None:
    project = build_project({}, ipam={"config": [{"subnet": "10.40.0.0/24"}]})
    assert ("h1 has the rule" in list_swap_risks(project, build_state(), rules)) == is_refused
