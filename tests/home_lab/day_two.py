"""The operations of day two, as the example's README describes them, and what each may cost."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from tests.home_lab.deployment import DOCKER_HOSTS, HOSTS, HomeLab, in_parallel
from tests.home_lab.traffic import CONNECTIONS, start_test_containers
from weave.api.severity import BROKEN, WARNING

PUBLIC, PHOTOS, NOTES, FEED = "public photos", "LAN photos", "LAN notes", "feed"
FAILOVER_S = 15
"""The documented time after which no request goes to a host that has lost power."""
RECONNECT_S = 30
"""The time for hosts behind NAT to dial a host that has returned, and to resume their traffic."""
HOST_OFF = ("peer-unreachable", "range-owner-unreachable")
DROP_FORWARDED = "add table inet fw; add chain inet fw forward { type filter hook forward priority 0; policy drop; }"
REQUEST_AT_LOCAL_PROXY = "docker exec edge-traefik-1 wget -qO- --header 'Host: photos.home.example.com' 127.0.0.1"
NEW_HOME_IP = "198.51.100.111"
UP_ALL = 'for project in $(docker compose ls -q); do docker compose --project-directory "home-lab/$project" up -d; done'


@dataclass(slots=True)
class Operator:
    """Performs one step, and adds up the time for which the step has something switched off."""

    lab: HomeLab
    downtime_s: float = 0.0

    def on(self, host: str, script: str, stdin: str = "") -> str:
        return self.lab.hosts[host].succeed(script, stdin)

    @contextmanager
    def downtime(self) -> Iterator[None]:
        started_at = time.monotonic()
        yield
        self.downtime_s += time.monotonic() - started_at

    def wait_for_replicas(self) -> None:
        def read_states() -> list[str]:
            sites = self.lab.query("vps", "sites")["Sites"]
            return [row["State"] for site in sites for row in site["Backends"] if row["Container"] == "photos-web-1"]

        self.lab.underlay.until(read_states, ["up", "up"].__eq__, "photos does not have two replicas that are up")

    def wait_for_routes(self, host: str) -> None:
        """Wait until the host's Traefik has read its routes. A Traefik that has just started answers 404."""
        self.lab.underlay.until(
            lambda: self.lab.hosts[host].run(REQUEST_AT_LOCAL_PROXY),
            lambda done: done.returncode == 0,
            f"Traefik on {host} has no routes",
        )

    def expect_failure_reported(self, observer: str, *codes: str, after_s: float = FAILOVER_S) -> None:
        """Assert that `weave check` reports a lasting failure. The denied probes alone keep its verdict from ok."""
        time.sleep(after_s)
        findings = self.lab.query(observer, "check")["Findings"]
        problems = {row["Code"]: row["Text"] for row in findings if row["State"] in (WARNING, BROKEN)}
        assert problems.keys() & codes, f"weave check on {observer} reports none of {codes}: {problems}"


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
        operator.on(
            "office1", "cd home-lab/notes; mv /srv/data .; echo COMPOSE_PROFILES=db > .env; docker compose up -d"
        )
    read_visits = partial(operator.lab.hosts["home1"].run, count_visits)
    visits = operator.lab.underlay.until(lambda: read_visits().stdout, bool, "notes does not reach the database")
    assert int(visits) > visits_before


def mislabel_site(operator: Operator) -> None:
    edit_port = "cd home-lab/notes; sed -i 's/example.com {}$/example.com {}/' compose.yaml; docker compose up -d"
    with operator.downtime():
        operator.on("home1", edit_port.format(8080, 80))
        operator.expect_failure_reported("vps", "site-probe-failed", after_s=2)
        operator.on("home1", edit_port.format(80, 8080))


def misconfigure_firewall(operator: Operator) -> None:
    with operator.downtime():
        operator.on("office1", f"nft '{DROP_FORWARDED}'")
        operator.expect_failure_reported("home1", "firewall-drops-routed", after_s=0)
        operator.on("office1", "nft delete table inet fw")


def upgrade(operator: Operator) -> None:
    operator.on("vps", "sh /srv/repack.sh")
    for host in HOSTS:
        assert "replaced weave" in operator.on(host, "sh dist/install.sh")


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
        for heading in ("Connect the hosts", "Start the projects"):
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
    Step("up -d everywhere", repeat_up, is_in_short_form=True),
    Step("move of the database", move_database, {NOTES: 5}, (NOTES,), ("database",), is_in_short_form=True),
    Step("wrong port in a label", mislabel_site, {NOTES: 5}, (NOTES,), ("database",)),
    Step(
        "wrong firewall on office1", misconfigure_firewall, FAILOVER | {FEED: 5}, (*BEHIND_PROXY, FEED), ("database",)
    ),
    Step("package upgrade", upgrade, is_in_short_form=True),
    Step("reboot of vps", partial(reboot, "vps"), FAILOVER | {PUBLIC: RECONNECT_S}, (PUBLIC,), ("public",)),
    Step("reboot of home1", partial(reboot, "home1"), {NOTES: FAILOVER_S}, (NOTES,), ALL_CONNECTIONS),
    Step("reboot of home2", partial(reboot, "home2"), may_lose=PROXY_CONNECTIONS),
    Step("reboot of office1", partial(reboot, "office1"), FAILOVER | {FEED: 5}, BEHIND_PROXY, ("database",)),
    Step("power cut of home2", cut_power, FAILOVER, may_lose=PROXY_CONNECTIONS, is_in_short_form=True),
    Step("new WAN address", change_wan_address, FAILOVER),
    Step("rebuilt VPS", rebuild_vps, FAILOVER | {PUBLIC: 2 * RECONNECT_S}, (PUBLIC,), ("public",)),
    Step("replaced home1", replace_host, FAILOVER, (NOTES,), ALL_CONNECTIONS),
)
