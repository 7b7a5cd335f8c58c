"""The traffic of the home lab: requests, open connections, and probes that a policy or the proxy denies.

Each client is a shell loop that prints a line per result. A thread restarts the loop when its container returns.
"""

import os
import select
import shlex
import signal
import subprocess
import threading
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from tests.home_lab import ipv6
from tests.home_lab.deployment import ALBUM, PASSWORD, USER, HomeLab
from tests.home_lab.public_dns import DOMAIN, FORBIDDEN_IP
from tests.lab.wan.acme import CURL
from tests.lab.wan.underlay import LAN_MACHINES, VPS_PUBLIC_IP

REQUEST_TIMEOUT_S = 5
QUIET_S = REQUEST_TIMEOUT_S + 2
"""Traffic is healthy when every client has passed, and none has failed, for longer than a request can take."""
STALL_S = 30.0
"""An open connection that is silent for this long counts as lost."""
MAX_ERRORS = 60
EXTERNAL_IP = "192.168.1.50"
INTRUDER = "intruder"
"""A container of the test in the network of `notes`, on home1."""
NAMESAKE = "namesake"
"""A container of the test on home1 that is called `db` in the shared network. `notes` must resolve its own `db`."""
PASSED, FAILED, LOST = "passed", "failed", "lost"


@dataclass(frozen=True, slots=True)
class Client:
    """A loop on a machine, or in a container of a host."""

    machine: str
    container: str
    script: str


def requests(machine: str, container: str, command: str) -> Client:
    """Return a client that starts a request every second, so that a failure stands for a second of outage."""
    attempt = f"if error=$( ({command}) 2>&1 >/dev/null); then echo {PASSED}; else echo {FAILED} $error; fi"
    return Client(machine, container, f"while sleep 1; do {attempt} & done")


def connection(machine: str, container: str, server: str, message: str) -> Client:
    """Return a client that repeats a message on one TCP connection, and prints the replies."""
    return Client(machine, container, f"while printf '{message}'; do sleep 1; done | busybox nc {server}")


def curl(arguments: str, expected: str) -> str:
    return f"{CURL} -f -m{REQUEST_TIMEOUT_S} {arguments} | grep -q {expected}"


def bypass(site: str, expected: str, *addresses: str) -> str:
    """Return a command that succeeds if any address serves a site without a password, over HTTP or HTTPS."""
    options = f"-sk --noproxy '*' -m2 -H 'Host: {site}.{DOMAIN}' -H 'X-Forwarded-For: {LAN_MACHINES['home']['laptop']}'"
    urls = " ".join(f"'{scheme}://{address}/'" for address in addresses for scheme in ("https", "http"))
    return f"curl {options} {urls} | grep -q {expected}"


def wget(url: str) -> str:
    return f"timeout {REQUEST_TIMEOUT_S} wget -qO- {url}"


PHOTOS_URL, NOTES_URL = f"https://photos.{DOMAIN}/", f"https://notes.{DOMAIN}/"
LOGIN = f"--user {USER}:{PASSWORD}"
KEEP_ALIVE = r"HEAD / HTTP/1.1\r\nHost: none\r\n\r\n"
REQUESTS = {
    "public photos": requests("internet", "", curl(f"{LOGIN} {PHOTOS_URL}", ALBUM)),
    "LAN photos": requests("laptop", "", curl(f"{LOGIN} {PHOTOS_URL}", ALBUM)),
    "LAN notes": requests("laptop", "", curl(NOTES_URL, "visit")),
    "feed": requests("office1", "feeds-reader-1", wget("http://example.org/")),
}
CONNECTIONS = {
    "public": connection("internet", "", f"{VPS_PUBLIC_IP} 80", KEEP_ALIVE),
    "LAN": connection("laptop", "", f"{EXTERNAL_IP} 80", KEEP_ALIVE),
    "database": connection("home1", "notes-web-1", "db 6379", r"PING\r\n"),
}
PUBLIC_ADDRESSES = (VPS_PUBLIC_IP, *(f"[{address}]" for address in ipv6.HOST_IPS.values()))
DENIED = {
    "LAN photos without a password": requests("laptop", "", bypass("photos", ALBUM, EXTERNAL_IP)),
    "public photos without a password": requests("internet", "", bypass("photos", ALBUM, *PUBLIC_ADDRESSES)),
    "public notes": requests("internet", "", bypass("notes", "visit", *PUBLIC_ADDRESSES)),
    "intruder to database": requests("home1", INTRUDER, "timeout 2 nc db 6379 -e true"),
    "feeds to another domain": requests("office1", "feeds-reader-1", f"timeout 2 nc {FORBIDDEN_IP} 80 -e true"),
}


def start_test_containers(lab: HomeLab) -> None:
    """Start `NAMESAKE` and `INTRUDER`, and verify that only the policy keeps the intruder from the database."""
    home1 = lab.hosts["home1"]
    for name, network in ((NAMESAKE, "proxy --network-alias=db"), (INTRUDER, "notes_default")):
        home1.succeed(f"docker run -d --init --restart=always --name={name} --network={network} busybox sleep 1d")
    control = f"docker exec {INTRUDER} sh -c 'timeout 2 nc web 8080 -e true && nslookup -type=a db'"
    lab.underlay.until(lambda: home1.run(control), lambda done: done.returncode == 0, f"{control} fails")


class Traffic:
    """Counts the results of the clients, by the name of the client and `PASSED`, `FAILED` or `LOST`."""

    def __init__(self, lab: HomeLab, clients: Mapping[str, Client] = REQUESTS | CONNECTIONS | DENIED) -> None:
        self._lab = lab
        self._clients = clients
        self._counts: Counter[tuple[str, str]] = Counter()
        self._errors: deque[str] = deque(maxlen=MAX_ERRORS)
        self._lock = threading.Lock()
        self._is_stopping = threading.Event()

    def counts(self) -> Counter[tuple[str, str]]:
        with self._lock:
            return self._counts.copy()

    def list_unhealthy_clients(self) -> list[str]:
        """Watch the traffic for `QUIET_S`, and return the clients that fail, and the denied probes that do not run."""
        before = self.counts()
        time.sleep(QUIET_S)
        new = self.counts() - before
        silent = [name for name in self._clients if not new[name, FAILED] + new[name, PASSED]]
        return silent + [name for name in self._clients if new[name, FAILED] and name not in DENIED]

    def describe_errors(self) -> str:
        """Return the errors of the latest requests that failed."""
        with self._lock:
            return "\n".join(self._errors)

    @contextmanager
    def running(self) -> Iterator[None]:
        threads = [threading.Thread(target=self._supervise, args=client) for client in self._clients.items()]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._is_stopping.set()
            for thread in threads:
                thread.join()

    def _count(self, name: str, line: str) -> None:
        result, _, error = line.partition(" ")
        with self._lock:
            self._counts[name, result] += 1
            if result == FAILED and name in REQUESTS:
                self._errors.append(f"{time.strftime('%X')} {name}: {error}")

    def _supervise(self, name: str, client: Client) -> None:
        while not self._is_stopping.wait(1):
            has_replied = False
            for line in self._read_lines(client):
                has_replied = True
                self._count(name, PASSED if name in CONNECTIONS else line)
            if has_replied and name in CONNECTIONS and not self._is_stopping.is_set():
                self._count(name, LOST)

    def _read_lines(self, client: Client) -> Iterator[str]:
        """Run a client, and yield its lines until it ends or stalls."""
        if not client.container:
            argv = self._lab.underlay.argv(client.machine, client.script)
        elif (host := self._lab.hosts[client.machine]).is_on:
            is_running = f"docker ps -q --filter name={client.container} | grep -q ."
            argv = host.argv(f"{is_running} && exec docker exec {client.container} sh -c {shlex.quote(client.script)}")
        else:
            return
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        with subprocess.Popen(argv, bufsize=0, start_new_session=True, **pipes) as process:
            try:
                last_line_at = time.monotonic()
                while not self._is_stopping.is_set() and time.monotonic() - last_line_at < STALL_S:
                    if select.select([process.stdout], (), (), 1)[0]:
                        if not (line := process.stdout.readline()):
                            return
                        last_line_at = time.monotonic()
                        yield line.decode().strip()
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
