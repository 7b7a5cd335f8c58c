"""The operator of the home lab, who runs commands on its hosts and reads `weave check`."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from tests.home_lab.deployment import HomeLab
from tests.lab.wan.acme import ROOT_CERTIFICATE
from weave.api.diagnosis.severity import BROKEN, WARNING

FAILOVER_S = 15
"""The documented time after which no request goes to a host that has lost power."""
LIST_SLEEVES = "grep -ls 'weave.net.sleeve.mai[n]' /proc/[0-9]*/cmdline || true"
"""Prints a path with the PID of each sleeve process."""
REQUEST_AT_LOCAL_PROXY = """nsenter -n -t "$(docker inspect -f {{.State.Pid}} edge-traefik-1)" python3 -c '
import http.client, socket, ssl, sys
proxy = http.client.HTTPConnection("photos.home.example.com")
context = ssl.create_default_context(cadata=sys.stdin.read())
proxy.sock = context.wrap_socket(socket.create_connection(("127.0.0.1", 443), 10), server_hostname=proxy.host)
proxy.request("GET", "/")
assert proxy.getresponse().status == 401'"""
"""The hosts have no curl. The root certificate is the standard input."""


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
        """Wait until the host's Traefik has its certificate and its routes. Just after its start, it answers 404."""
        root = self.lab.underlay.succeed("laptop", f"cat {ROOT_CERTIFICATE}")
        self.lab.underlay.until(
            lambda: self.lab.hosts[host].run(REQUEST_AT_LOCAL_PROXY, root),
            lambda done: done.returncode == 0,
            f"Traefik on {host} has no certificate, or no routes",
        )

    def expect_failure_reported(
        self, observer: str, *codes: str, after_s: float = FAILOVER_S, path: Sequence[str] = ()
    ) -> None:
        """Assert that `weave check` reports a lasting failure. The denied probes alone keep its verdict from ok."""
        time.sleep(after_s)
        findings = self.lab.query(observer, "check", *path)["Findings"]
        problems = {row["Code"]: row["Text"] for row in findings if row["State"] in (WARNING, BROKEN)}
        assert problems.keys() & codes, f"weave check on {observer} reports none of {codes}: {problems}"
