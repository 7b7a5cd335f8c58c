"""Recovery times: how long each fault lasts. The lab tests of these faults only wait for the recovery.

    h1  a client, a service's VIP and backend, an egress IP        h2  a container        h3  a container

The links use the sleeve. The bench `outside` measures VIP failover, and `mesh-real` the detection of a killed router.
"""

import argparse
import json
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.framework.harness import CannotMeasure, need_program, need_root, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from tests.lab.pings import INTERVAL_S, pinging
from tests.scripts import read_script
from weave.lab import kernel, probes
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import UNDERLAY, namespace, underlay_address

NAME = "recovery"
MEASURED = (
    "time to restore flushed tables, a bridge port, IP forwarding; to mark a backend down; outage after a killed "
    "sleeve, a killed router, a flood, a new host address; time to detect a silent host"
)
GOAL = "≤ 1 s, ≤ 5 s, ≤ 5 s; ≤ 2.5 s; ≤ 2 s, ≤ 0.2 s, ≤ 1 s, ≤ 3 s; ≤ 10 s"

LAB = "benchrecovery"
HOSTS = ("h1", "h2", "h3")
VIP, EGRESS_IP, NEW_HOST_ADDRESS = (str(UNDERLAY.network_address + number) for number in (201, 202, 77))
PORT = "8080"
POLL_S = 0.05
DEADLINE_S = 60.0
LATE_GOSSIP_S = 5.0
"""Half of the time within which a silent host is detected."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=3, help="times that each fault is injected")


def measure(args: argparse.Namespace) -> Result:
    """Inject each fault in turn, and compare the median recovery time with its goal."""
    need_root()
    need_program("ping", "iputils-ping")
    result = Result(NAME, notes=[f"an outage is the longest gap between replies to pings sent every {INTERVAL_S:g} s"])
    with temporary_lab(LAB) as lab:
        faults = Faults(lab)
        for label, inject, goal_s, what in (
            ("ruleset flushed", faults.flush_ruleset, 1.0, "`nft flush ruleset` until all tables are restored"),
            ("bridge port down", faults.disable_bridge_port, 5.0, "a disabled bridge port until it is up"),
            ("forwarding disabled", faults.disable_forwarding, 5.0, "disabled IP forwarding until it is on"),
            ("backend exits", faults.stop_backend, 2.5, "a server's exit until another host marks the backend down"),
            ("sleeve killed", faults.kill_sleeve, 2.0, "outage after the sleeve is killed"),
            ("router killed", faults.kill_router, 0.2, "outage while the router is killed and started again"),
            ("sleeve flooded", faults.flood_sleeve, 1.0, "outage while 20,000 invalid datagrams reach the sleeve"),
            ("host address changed", faults.change_host_address, 3.0, "outage after a host's underlay IP changes"),
            ("host silent", faults.partition, 10.0, "detection of an unresponsive host with unacknowledged gossip"),
        ):
            samples = []
            for _ in range(args.rounds):
                faults.await_mesh()
                samples.append(inject())
            result.rows.append(Row.of(label, samples, "s"))
            result.verdicts.append(Verdict.of(label, samples, goal_s, AT_MOST, "s", what=what))
    return result


class Faults:
    """The lab of this bench. Each method injects one fault, and returns the recovery time in seconds."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        lab.up(len(HOSTS), options=("--password", "the password of the recovery bench"))
        lab.weave("h1", "expose")
        lab.run("h1", "c1", arguments=("--label=app=web", "--default-route"))
        self._addresses = {host: lab.run(host, f"c{host[1:]}")[0].partition("/")[0] for host in HOSTS[1:]}
        only_h1 = "--exclude-host=h2,h3"
        lab.weave("h1", "service", "add", "shop", f"80:{PORT}", "--of", "label:app=web", "--outside", VIP, only_h1)
        lab.weave("h1", "egress", "add", EGRESS_IP, "--from", "label:app=web", only_h1)

    def await_mesh(self) -> None:
        """Wait until all peers are connected, and the client reaches the other containers."""
        _time_until("a full mesh", lambda: all(len(self._peers(host)) == len(HOSTS) - 1 for host in HOSTS))
        _time_until("connectivity", lambda: all(map(self._reaches, self._addresses.values())))

    def flush_ruleset(self) -> float:
        """Flush the ruleset of h1, and wait for all its tables."""
        with self._backend():
            _time_until(
                "the VIP's tables", lambda: {"table inet weave_outside", "table inet weave_egress"} <= self._tables()
            )
            tables = self._tables()
            probes.run(self._lab, "h1", "nft", "flush", "ruleset")
            return _time_until("the tables", lambda: tables <= self._tables())

    def disable_bridge_port(self) -> float:
        """Set the client's bridge port down."""
        links = json.loads(probes.run(self._lab, "h1", "ip", "-j", "link", "show", "master", "weave"))
        [port] = [link["ifname"] for link in links if link["ifname"].startswith("vethwe")]
        probes.run(self._lab, "h1", "ip", "link", "set", port, "down")
        return _time_until(
            "the bridge port", lambda: bool(probes.run(self._lab, "h1", "ip", "link", "show", port, "up"))
        )

    def disable_forwarding(self) -> float:
        """Turn IP forwarding off on the exposed host, as a sysctl reload does."""
        path = "/proc/sys/net/ipv4/ip_forward"
        probes.run(self._lab, "h1", "sh", "-c", f"echo 0 > {path}")
        return _time_until("IP forwarding", lambda: probes.run(self._lab, "h1", "cat", path) == "1\n")

    def stop_backend(self) -> float:
        """End the backend's server, and wait until another host has marked the backend down."""
        with self._backend():
            pass
        return _time_until("a backend that is down", lambda: self._backend_states() == {"down"})

    def kill_sleeve(self) -> float:
        """Kill the sleeve of h2."""
        with pinging(self._lab, "c1", self._addresses["h2"]) as pings:
            [pid] = filter(_is_sleeve, kernel.pids_in(namespace(self._lab.name, "h2")))
            os.kill(pid, signal.SIGKILL)
            _time_until("the sleeve's exit", lambda: not _is_sleeve(pid))
        return pings.longest_outage_s

    def kill_router(self) -> float:
        """Kill the router of h2, and start it again."""
        with pinging(self._lab, "c1", self._addresses["h2"]) as pings:
            self._lab.kill("h2")
            self._lab.start("h2")
            self.await_mesh()
        return pings.longest_outage_s

    def flood_sleeve(self) -> float:
        """Send invalid datagrams to the sleeve of h1."""
        script = read_script("malformed/sleeve_datagrams")
        with pinging(self._lab, "c1", self._addresses["h2"]) as pings:
            probes.run(self._lab, "h3", sys.executable, "-ISc", script, str(underlay_address(1)))
        return pings.longest_outage_s

    def change_host_address(self) -> float:
        """Give h3 another underlay address, and then its own again."""
        own = str(underlay_address(3))
        with pinging(self._lab, "c1", self._addresses["h3"]) as pings:
            for old, new in ((own, NEW_HOST_ADDRESS), (NEW_HOST_ADDRESS, own)):
                for verb, address in (("delete", old), ("add", new)):
                    probes.run(self._lab, "h3", "ip", "address", verb, f"{address}/{UNDERLAY.prefixlen}", "dev", "eth0")
                _time_until("connectivity", lambda: self._reaches(self._addresses["h3"]))
        return pings.longest_outage_s

    def partition(self) -> float:
        """Cut h1 from h2, and send gossip later. Unacknowledged data keeps the kernel from sending TCP keepalives."""
        self._lab.cut("h1", "h2")
        cut_at = time.monotonic()
        time.sleep(LATE_GOSSIP_S)
        for command in ("dns-add", "dns-remove"):
            self._lab.weave("h1", command, "192.0.2.78", "-h", "late.weave.local")
        _time_until("the loss of h2", lambda: "h2" not in self._peers("h1"))
        detected_s = time.monotonic() - cut_at
        self._lab.heal()
        return detected_s

    @contextmanager
    def _backend(self) -> Iterator[None]:
        with probes.run_in_background(self._lab, "c1", sys.executable, "-ISc", probes.ECHO, PORT):
            _time_until("a backend that is up", lambda: self._backend_states() == {"up"})
            yield

    def _backend_states(self) -> set[str]:
        return {backend["State"] for service in self._lab.report("h2")["Services"] for backend in service["Backends"]}

    def _tables(self) -> set[str]:
        return set(probes.run(self._lab, "h1", "nft", "list", "tables").splitlines())

    def _peers(self, host: str) -> set[str]:
        return probes.connected_peers(self._lab.report(host))

    def _reaches(self, address: str) -> bool:
        return self._lab.execute("c1", "ping", "-c1", "-i0.2", "-w1", address).returncode == 0


def _is_sleeve(pid: int) -> bool:
    try:
        return b"weave.net.sleeve.main" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return False


def _time_until(what: str, condition: Callable[[], bool]) -> float:
    """Return the time until a condition is met. Unlike `probes.wait_for`, poll at a constant rate."""
    started = time.monotonic()
    while not condition():
        if time.monotonic() - started > DEADLINE_S:
            raise CannotMeasure(f"waited {DEADLINE_S:g} s for {what}")
        time.sleep(POLL_S)
    return time.monotonic() - started
