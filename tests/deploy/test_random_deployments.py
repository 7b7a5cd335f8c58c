"""Seeded sequences of deployments, each with a fault. `SEED` and `STEPS` choose the sequence.

h1 has the clients and Traefik. The site `web` and PostgreSQL move between h1 and h2, and the faults hit h2. After each
change, and its repetition if it has failed, the invariants of `Storm.check` must hold.
"""

import os
import random
import re
import signal
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass, replace

import pytest

from tests.deploy.app import SITE
from tests.deploy.operator import COMMAND_TIMEOUT_S, PROJECT, Operator, operator_with_hosts
from tests.deploy.shop import CLIENT, PYTHON, SERVICE_NAME, count_lost, send_load, server, traefik
from tests.deploy.test_moves import FAST_CHECK, POSTGRES, SYSTEM
from tests.lab.dockerd import IMAGE
from tests.lab.world import LAB
from tests.sites.proxies import TRAEFIK
from weave.api.replacements import Phase

pytestmark = [
    *LAB,
    pytest.mark.needs("dockerd", "docker", "pg_ctlcluster"),
    pytest.mark.skipif(not TRAEFIK.exists(), reason="Traefik is not installed; run `make proxies`"),
    pytest.mark.timeout(7200),
]
SEED, STEPS = int(os.environ.get("SEED", "1")), int(os.environ.get("STEPS", "60"))
HOSTS = ("h1", "h2")
PATHS = ("web", SERVICE_NAME, "traefik")
CHANGES = ("update", "update", "broken", "scale", "place", "place", "move", "db", "db", "rollback")
HARMLESS_FAULTS = ("none", "kill", "interrupt")
FAULTS = (*HARMLESS_FAULTS, "router", "router-kill", "docker", "crash", "partition", "full")
PARTITION_S = 25
FULL_DISK_S = 25
RECOVERY_S = 90
PSQL = "/usr/lib/postgresql/*/bin/psql -h db -U shop -Atq postgres -c"
WRITER = f"""
export PGCONNECT_TIMEOUT=5; id=0
while sleep 0.5; do id=$((id + 1)); {PSQL} "INSERT INTO orders VALUES ($id)" && echo $id; done > /acknowledged
"""
USE_SMALL_DISK = """
cd "$1"; mkdir disk; mount -t tmpfs -o size=512m tmpfs disk; cp -a data disk; mkdir disk/srv
mount --bind disk/data data; mount --bind disk/srv /srv
"""
FILL_DISK = "cat /dev/zero > /srv/filler"
EXPIRE_LEASE = f"cd /srv/weave/{PROJECT}/.weave; flock . rm -f lease"
"""A step that still runs keeps the lock."""
KNOCK = 'for ip; do for port in 80 5432; do (nc -w 1 "$ip" $port </dev/null && echo "$ip:$port") & done; done; wait'


@dataclass(frozen=True)
class Wanted:
    """What the project's files say."""

    web_hosts: tuple[str, ...] = ("h2",)
    scale: int = 1
    version: str = "v0"
    db_host: str = "h2"
    db_version: str = "v0"
    is_broken: bool = False

    @property
    def replicas(self) -> int:
        return self.scale * len(self.web_hosts)


class Storm:
    """The hosts, and the releases that they have run."""

    def __init__(self, operator: Operator, rng: random.Random) -> None:
        self.operator, self.rng = operator, rng
        self.net, self.docker = operator.hosts.net, operator.hosts.docker
        self.wanted = Wanted()
        self.previous: Wanted | None = None
        self.service_ips: set[str] = set()

    def run_on_host(self, host: str, script: str, status: int = 0) -> None:
        docker = self.docker[host]
        done = subprocess.run(
            [*docker.inside(), "sh", "-ec", script, "sh", docker.place], timeout=RECOVERY_S, check=False
        )
        assert done.returncode == status

    def use_small_disk(self) -> None:
        """Move Docker's data and /srv of h2 to one file system, which the fault `full` fills."""
        self.docker["h2"].stop()
        self.run_on_host("h2", USE_SMALL_DISK)
        self.docker["h2"].start()

    def write_project(self, wanted: Wanted) -> None:
        labels = {
            "weave.service": f"{SERVICE_NAME} 80",
            "weave.site": f"{SITE} 80",
            "weave.allow": "client:80, traefik:80",
        }
        web = server(wanted.version, labels=labels, scale=wanted.scale, restart="unless-stopped")
        services = {
            "web": web | {"command": [PYTHON[0], "-c", "raise SystemExit(1)"]} if wanted.is_broken else web,
            "db": {
                "image": IMAGE,
                "command": ["sh", "-ec", POSTGRES],
                "environment": {"VERSION": wanted.db_version},
                "labels": {"weave.allow": "writer:5432"},
                "restart": "unless-stopped",
                "stop_signal": "SIGINT",
                "volumes": [*SYSTEM, "rows:/data"],
                "healthcheck": {"test": "/usr/lib/postgresql/*/bin/pg_isready -h /data -d postgres", **FAST_CHECK},
            },
            "client": CLIENT,
            "writer": CLIENT | {"volumes": SYSTEM},
            "outsider": CLIENT,
            "traefik": traefik(),
            "idle": CLIENT | {"restart": "always", "stop_signal": "SIGKILL"},  # a vacated host keeps no release
        }
        placement = {"h2": ["idle"], "h1": ["client", "writer", "outsider", "traefik"]}
        for host, name in (*((host, "web") for host in wanted.web_hosts), (wanted.db_host, "db")):
            placement[host].append(name)
        self.operator.write_project(placement, services, ["rows"])

    def execute(self, service: str, *argv: str) -> str:
        return self.docker["h1"].run("exec", f"{PROJECT}-{service}-1", *argv)

    def resolve(self, name: str) -> set[str]:
        script = "import socket, sys; print(*socket.gethostbyname_ex(sys.argv[1])[2])"
        return set(self.execute("client", PYTHON[0], "-Sc", script, name).split())

    def choose_change(self, step: int) -> tuple[str, Wanted, tuple[str, ...]]:
        wanted, change = self.wanted, self.rng.choice(CHANGES)
        if change == "rollback" and self.previous is not None and self.previous.db_host == wanted.db_host:
            return change, self.previous, ("rollback",)
        if change == "move":
            return change, replace(wanted, db_host=min(set(HOSTS) - {wanted.db_host})), ("up", "--move-data", "db")
        placements = [hosts for hosts in (("h1",), ("h2",), HOSTS) if hosts != wanted.web_hosts]
        changed = {
            "broken": replace(wanted, is_broken=True),
            "scale": replace(wanted, scale=3 - wanted.scale),
            "place": replace(wanted, web_hosts=self.rng.choice(placements)),
            "db": replace(wanted, db_version=f"v{step}"),
        }
        return (
            (change, changed[change], ("up",))
            if change in changed
            else ("update", replace(wanted, version=f"v{step}"), ("up",))
        )

    def inject(self, fault: str, command: subprocess.Popen[str]) -> None:
        lab, docker = self.net.lab, self.docker["h2"]
        if fault in ("kill", "interrupt"):
            with suppress(ProcessLookupError):
                os.killpg(command.pid, signal.SIGKILL if fault == "kill" else signal.SIGINT)
        elif fault in ("router", "router-kill"):
            lab.kill("h2", signal.SIGTERM if fault == "router" else signal.SIGKILL)
            lab.start("h2")
        elif fault == "docker":
            docker.stop()
            docker.start()
        elif fault == "crash":
            lab.kill("h2")
            docker.cut_power()
            lab.start("h2")
            docker.start()
        elif fault == "partition":
            lab.cut(*HOSTS)
            time.sleep(PARTITION_S)
            lab.heal()
        elif fault == "full":
            self.run_on_host("h2", FILL_DISK, status=1)
            with suppress(subprocess.TimeoutExpired):
                command.wait(FULL_DISK_S)
            self.run_on_host("h2", "rm /srv/filler")
            self.start_falsely_listed_containers()

    def start_falsely_listed_containers(self) -> None:
        """After an exit on a full disk, Docker still lists a container as running. Compose would never start it."""
        docker = self.docker["h2"]
        for container in docker.run("ps", "-q").split():
            if docker.call("inspect", "-f", "{{.State.Status}}", container).stdout == "exited\n":
                print(f"Docker lists the stopped container {container} as running")
                docker.run("start", container)

    def deploy(self, arguments: tuple[str, ...], fault: str, delay_s: float) -> int:
        """Run a command, inject the fault some time after its first change of a container, and return its status."""
        with self.operator.start(*arguments) as command:
            assert command.stdout is not None
            for line in command.stdout:
                print(line, end="")
                if re.fullmatch(r"h.: (replace|start|stop) [a-z, ]+\n", line):
                    time.sleep(delay_s)
                    self.inject(fault, command)
                    break
            print(command.stdout.read())
            return command.wait(COMMAND_TIMEOUT_S)

    def repeat(self, arguments: tuple[str, ...]) -> None:
        def list_running_replacements() -> list[object]:
            return [
                row
                for host in HOSTS
                for row in self.net.lab.report(host)["Replacements"]
                if row["Phase"] != Phase.ENDED
            ]

        self.net.connected(*HOSTS, deadline_s=RECOVERY_S)
        self.net.until(list_running_replacements, lambda rows: not rows, "a replacement does not end", RECOVERY_S)
        for host in HOSTS:
            self.run_on_host(host, EXPIRE_LEASE)
        print(self.operator.run(*arguments))

    def step(self, number: int) -> None:
        change, wanted, arguments = self.choose_change(number)
        fault, delay_s = "none" if change == "rollback" else self.rng.choice(FAULTS), self.rng.uniform(0, 6)
        print(
            time.strftime("=== %T"),
            f"step {number}: {change} with the fault {fault} after {delay_s:.1f} s, to {wanted}",
        )
        keeps_replicas = wanted.replicas >= self.wanted.replicas
        cached_ips = self.resolve("db") | (self.resolve("web") if keeps_replicas else set())
        with send_load(self.docker["h1"], *PATHS, *["cached:web"] * keeps_replicas) as load:
            load.wait_for_version(self.wanted.version)
            self.write_project(wanted)
            status = self.deploy(arguments, fault, delay_s)
            assert status if wanted.is_broken else fault != "none" or not status
            if wanted.is_broken:
                wanted = self.wanted
                self.write_project(wanted)
            if status:
                self.repeat(arguments)
            lost = count_lost(load.wait_for_version(wanted.version))
            assert fault not in HARMLESS_FAULTS or not lost
        self.previous = None if change in ("rollback", "broken") else self.wanted
        self.wanted = wanted
        self.check(cached_ips)

    def list_replicas(self, host: str) -> dict[str, list[str]]:
        """Return the weave IPs of each running container of `web` and `db`."""
        names = re.findall(
            r"^\S*shop-(?:web|db)-\d+$", self.docker[host].run("ps", "--format={{.Names}}"), re.MULTILINE
        )
        addresses = {name: self.docker[host].run("exec", name, "ip", "-4", "-o", "address") for name in names}
        return {name: re.findall(r"ethwe\S* +inet ([0-9.]+)", text) for name, text in addresses.items()}

    def check(self, cached_ips: set[str]) -> None:
        all_ips = []
        for host in HOSTS:
            replicas, report = self.list_replicas(host), self.net.lab.report(host)
            expected = ["db"] * (host == self.wanted.db_host) + ["web"] * self.wanted.scale * (
                host in self.wanted.web_hosts
            )
            assert sorted(re.sub(r"^shop-|-\d+$", "", name) for name in replicas) == expected
            assert not report["PendingIPs"]
            for name, ips in replicas.items():
                assert set(report["PermanentIPs"][name]) <= set(ips), f"{name} lacks its IP"
                assert len(ips) <= 3
                all_ips += ips
        assert len(all_ips) == len(set(all_ips)), "an IP is assigned twice"
        assert cached_ips <= set(all_ips), "a cached IP is gone"
        is_local = "h1" in self.wanted.web_hosts  # a name resolves only to local containers, if there are any
        assert len(self.resolve("web")) == (self.wanted.scale if is_local else self.wanted.replicas)
        assert self.resolve(SERVICE_NAME) == self.service_ips, "the service IP has changed"
        assert not self.execute("outsider", "sh", "-c", KNOCK, "sh", *all_ips), "policy admits an outsider"
        acknowledged = set(self.execute("writer", "cat", "/acknowledged").split())
        assert acknowledged <= set(self.execute("writer", "sh", "-c", f"{PSQL} 'SELECT id FROM orders'").split())


def test_random_deployments_with_faults_keep_the_invariants() -> None:
    with operator_with_hosts("storm") as operator:
        storm = Storm(operator, random.Random(SEED))
        storm.use_small_disk()
        operator.hosts.net.weave("h1", "sites", "proxy", "add", f"{PROJECT}/traefik")
        storm.write_project(storm.wanted)
        operator.run("up")
        storm.service_ips = storm.resolve(SERVICE_NAME)
        storm.execute("writer", "sh", "-c", f"{PSQL} 'CREATE TABLE orders (id int)'")
        storm.docker["h1"].run("exec", "--detach", f"{PROJECT}-writer-1", "sh", "-c", WRITER)
        for number in range(1, STEPS + 1):
            storm.step(number)
