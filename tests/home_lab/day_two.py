"""The operations of day two, as the example describes them, and what each may cost."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from tests.home_lab import incidents
from tests.home_lab.deployment import DOCKER_HOSTS, HOSTS, in_parallel
from tests.home_lab.operator import FAILOVER_S, LIST_SLEEVES, Operator
from tests.home_lab.traffic import CONNECTIONS, start_test_containers
from tests.lab.documented_commands import wait_for_recreations

PUBLIC, PHOTOS, NOTES, FEED = "public photos", "LAN photos", "LAN notes", "feed"
RECONNECT_S = 30
"""The time for hosts behind NAT to dial a host that has returned, and to resume their traffic."""
HOST_OFF = ("peer-unreachable", "range-owner-unreachable")
NEW_HOME_IP = "198.51.100.111"
UP_ALL = 'for project in $(docker compose ls -q); do docker compose --project-directory "home-lab/$project" up -d; done'


def change_image(operator: Operator) -> None:
    for host in ("home1", "home2"):
        operator.on(host, "docker import --change 'ENV RELEASE=2' /srv/busybox.tar busybox")  # as a pull does
        operator.on(host, 'cd home-lab/photos; weave sites drain "$(docker compose ps -q)"; docker compose up -d')
        assert "RELEASE=2" in operator.on(host, "docker inspect photos-web-1")
        operator.wait_for_replicas()
    with operator.downtime():  # `notes` uses the same image, and has no replica
        operator.on("home1", "cd home-lab/notes; docker compose up -d")


def repeat_up(operator: Operator) -> None:
    in_parallel(lambda host: operator.on(host, UP_ALL), DOCKER_HOSTS)


def move_database(operator: Operator) -> None:
    count_visits = "docker exec notes-web-1 wget -qO- http://127.0.0.1:8080/ | tr -cd 0-9"
    visits_before = int(operator.on("home1", count_visits))
    with operator.downtime():
        operator.on("home2", "cd home-lab/notes; docker compose down; rm .env; mv data /srv/data")
        start = "cd home-lab/notes; mv /srv/data .; echo COMPOSE_PROFILES=db > .env; docker compose up -d"
        operator.on("office1", wait_for_recreations(start))
    read_visits = partial(operator.lab.hosts["home1"].run, count_visits)
    visits = operator.lab.underlay.until(lambda: read_visits().stdout, bool, "notes does not reach the database")
    assert int(visits) > visits_before


def upgrade(operator: Operator) -> None:
    operator.on("vps", "sh /srv/repack.sh")
    for host in HOSTS:
        sleeve = operator.on(host, LIST_SLEEVES)
        assert "replaced weave" in operator.on(host, "sh dist/install.sh")
        assert operator.on(host, LIST_SLEEVES) == sleeve


def reboot(host: str, operator: Operator) -> None:
    is_drained = host.startswith("home")
    if is_drained:
        operator.on(host, "weave drain")
        time.sleep(3)  # a poll of the proxies, and the requests in progress
    with operator.downtime():
        operator.lab.shut_down(host)
        operator.lab.power_on(host)
    if is_drained:
        operator.wait_for_routes(host)
        operator.on(host, "weave drain --undo")


def cut_power(operator: Operator) -> None:
    operator.lab.cut_power("home2")
    operator.expect_failure_reported("home1", *HOST_OFF)
    operator.lab.power_on("home2")


def change_wan_address(operator: Operator) -> None:
    operator.lab.underlay.change_public_ip("home", NEW_HOME_IP)


def rebuild_vps(operator: Operator) -> None:
    with operator.downtime():
        operator.lab.cut_power("vps")
        operator.lab.hosts["vps"].erase_disk()
        operator.expect_failure_reported("home1", *HOST_OFF)
        operator.lab.provision("vps")
        password = operator.on("home1", "weave password")
        operator.on("vps", "mkdir -p /etc/weave && (umask 077 && cat > /etc/weave/password)", password)
        operator.on("vps", "sh dist/install.sh --rejoin --ipalloc-range 10.32.0.0/12")
    operator.lab.underlay.until(
        lambda: operator.on("vps", "weave peers"),
        lambda peers: all(host in peers for host in HOSTS),
        "the other hosts do not dial the new VPS",
    )
    operator.on("home1", "weave rmpeer vps")


def replace_host(operator: Operator) -> None:
    with operator.downtime():
        operator.lab.cut_power("home1")
        operator.lab.hosts["home1"].erase_disk()
        operator.expect_failure_reported("office1", *HOST_OFF)
        operator.on("home2", "weave rmpeer home1")
        operator.lab.provision("home1")
        operator.on("home2", "cp -a home-lab/edge/data /srv/certificates")
        operator.on("home1", "mv /srv/certificates home-lab/edge/data")
        for heading in ("Connect the hosts", "Start the projects", "Start the proxies"):
            operator.lab.follow(heading, ["home1"])
    start_test_containers(operator.lab)


@dataclass(frozen=True, slots=True)
class Step:
    """An operation and its limits. A client sends one request per second."""

    name: str
    perform: Callable[[Operator], None]
    failures: dict[str, int] = field(default_factory=dict)
    """The requests that may fail, for each client; none for the others."""
    needs_stopped_part: tuple[str, ...] = ()
    """The clients that need what the step switches off. Their limit grows by the downtime."""
    may_lose: tuple[str, ...] = ()
    """The open connections that may end."""
    is_in_short_form: bool = False
    """Whether CI runs the step."""


BEHIND_PROXY = (PUBLIC, PHOTOS, NOTES)
FAILOVER = dict.fromkeys(BEHIND_PROXY, FAILOVER_S)
ALL_CONNECTIONS = tuple(CONNECTIONS)
PROXY_CONNECTIONS = ("public", "LAN")
STEPS = (
    Step("changed image", change_image, {NOTES: 5}, (NOTES,), ("database",)),
    Step("up -d everywhere", repeat_up),
    Step("move of the database", move_database, {NOTES: 5}, (NOTES,), ("database",), is_in_short_form=True),
    Step("wrong port in a label", incidents.mislabel_site, {NOTES: 5}, (NOTES,), ("database",)),
    Step(
        "wrong firewall on office1",
        incidents.misconfigure_firewall,
        FAILOVER | {FEED: 5},
        (*BEHIND_PROXY, FEED),
        ("database",),
    ),
    Step("db of another project", incidents.stop_database, {NOTES: 5}, (NOTES,), ("database",)),
    Step("site after weave expose", incidents.start_site_after_expose),
    Step("quarantine", incidents.quarantine_published_container),
    Step("PPPoE black hole", incidents.break_path_mtu_discovery),
    Step("package upgrade", upgrade, is_in_short_form=True),
    Step("reboot of vps", partial(reboot, "vps"), FAILOVER | {PUBLIC: RECONNECT_S}, (PUBLIC,), ("public",)),
    Step("reboot of home1", partial(reboot, "home1"), {NOTES: FAILOVER_S}, (NOTES,), ALL_CONNECTIONS),
    Step("reboot of home2", partial(reboot, "home2"), may_lose=PROXY_CONNECTIONS),
    Step("reboot of office1", partial(reboot, "office1"), FAILOVER | {FEED: 5}, BEHIND_PROXY, ("database",)),
    Step("power cut of home2", cut_power, FAILOVER, may_lose=PROXY_CONNECTIONS),
    Step("new project, home2 off", incidents.start_project_without_owner, FAILOVER, may_lose=PROXY_CONNECTIONS),
    Step("new WAN address", change_wan_address, FAILOVER),
    Step("rebuilt VPS", rebuild_vps, FAILOVER | {PUBLIC: 2 * RECONNECT_S}, (PUBLIC,), ("public",)),
    Step("replaced home1", replace_host, FAILOVER, (NOTES,), ALL_CONNECTIONS),
)
