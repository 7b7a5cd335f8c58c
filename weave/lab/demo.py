"""`weave demo`: show the main features on three lab hosts.

Each step runs the real commands and reports the result. The demo stops at the first step that fails, and always removes
its lab.
"""

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any

from weave.errors import WeaveError
from weave.lab import kernel, probes
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import PREFIX, SWITCH, UNDERLAY, host_name, namespace, underlay_address
from weave.lab.programs import DEMO_PROGRAMS, require_programs
from weave.lab.state import lab_directory
from weave.mesh.handshake.reasons import RefusalReason
from weave.model.addresses import ip_address, ip_network
from weave.net.sleeve.io.tap import DEVICE, has_tap

LAB = "demo"
PASSWORD = "public-demo-password"  # noqa: S105 - the demo prints it
WRONG_PASSWORD = "guessed"  # noqa: S105
HOSTS = ("h1", "h2", "h3")
CONTAINERS = {"h1": ("web1", "db1"), "h2": ("web2", "db2"), "h3": ("web3", "db3")}
OPTIONS = ("--password", PASSWORD, f"--trusted-subnets={UNDERLAY}")
SETTLE_DEADLINE_S = 20.0
WEB_PORT = 80
ECHO_PORT = 7


class StepFailed(WeaveError):  # noqa: N818 - the name describes the step
    """A step of the demo failed. The message contains the actual result."""


@dataclass(slots=True)
class DemoStep:
    """One step of the demo, and its result."""

    title: str
    ok: bool = False
    seconds: float = 0.0
    messages: list[str] = field(default_factory=list)
    """The results of the step. If the step failed, the last message is the error."""


@dataclass(slots=True)
class DemoState:
    """The state that the steps of the demo share."""

    lab: Lab
    container_ips: dict[str, str] = field(default_factory=dict)
    """The address of each container, without the prefix length."""
    server_processes: ExitStack = field(default_factory=ExitStack)
    """The servers in the containers, which run until the demo ends."""

    def router_report(self, host: str) -> Mapping[str, object]:
        """Return the report of a host's router."""
        return self.lab.report(host)


StepFunction = Callable[[DemoState], Iterator[str]]


def skipped_feature_messages() -> Iterator[str]:
    """Yield a message for each feature that the demo must skip on this machine."""
    if not has_tap():
        yield (
            f"{DEVICE} is not accessible, so the demo leaves out sleeve, the encrypted tunnel in user space. "
            "The hosts use plain VXLAN, without a fallback."
        )


def run_demo(report: Callable[[DemoStep, bool], None]) -> list[DemoStep]:
    """Run the demo, and return its steps. Call `report(step, False)` before each step, `report(step, True)` after."""
    require_programs(DEMO_PROGRAMS)
    steps: list[DemoStep] = []
    with temporary_lab(LAB) as lab, ExitStack() as servers:
        scenario = DemoState(lab, server_processes=servers)
        for title, function in (*STEPS, ("the lab is removed", _remove_lab)):
            step = DemoStep(title)
            steps.append(step)
            report(step, False)
            _run_step(step, function, scenario)
            report(step, True)
            if not step.ok:
                break
    return steps


def _run_step(step: DemoStep, function: StepFunction, scenario: DemoState) -> None:
    started = time.monotonic()
    try:
        step.messages.extend(function(scenario))
        step.ok = True
    except WeaveError as exc:
        step.messages.append(str(exc))
    step.seconds = round(time.monotonic() - started, 2)


def expect(condition: bool, failure_message: str) -> None:
    """Raise `StepFailed` with the message `failure_message` if `condition` is false."""
    if not condition:
        raise StepFailed(failure_message)


def _form_mesh(scenario: DemoState) -> Iterator[str]:
    scenario.lab.up(len(HOSTS), options=OPTIONS)
    for host in HOSTS:
        report = probes.wait_for(
            lambda host=host: scenario.router_report(host),  # type: ignore[misc]
            lambda seen: len(probes.connected_peers(seen)) == len(HOSTS) - 1,
            f"{host} did not connect to both other hosts",
            SETTLE_DEADLINE_S,
        )
        router = probes.report_section(report, "Router")
        expect(router.get("Encryption") is True, f"{host} does not encrypt although a password is set")
        yield f"{host} is {router['Name']}, connected to {', '.join(sorted(probes.connected_peers(report)))}"


def _start_containers(scenario: DemoState) -> Iterator[str]:
    for host, names in CONTAINERS.items():
        for name in names:
            _run_container(scenario, host, name)
        yield f"{host}: " + ", ".join(f"{name} {scenario.container_ips[name]}" for name in names)
    expect(
        len(set(scenario.container_ips.values())) == len(scenario.container_ips), "two containers have the same address"
    )
    ranges = {probes.report_section(scenario.router_report(host), "IPAM")["Range"] for host in HOSTS}
    expect(len(ranges) == 1, f"the hosts do not agree on the range: {sorted(map(str, ranges))}")
    outside = [
        name for name, text in scenario.container_ips.items() if ip_address(text) not in ip_network(str(*ranges))
    ]
    expect(not outside, f"the addresses of {outside} are not in the range")


def _run_container(scenario: DemoState, host: str, name: str) -> None:
    """Create a container with two servers: one echoes data, and one returns the container's name."""
    address, *_ = scenario.lab.run(host, name)
    scenario.container_ips[name] = address.partition("/")[0]
    for script, port in ((probes.SERVER, WEB_PORT), (probes.ECHO, ECHO_PORT)):
        scenario.server_processes.enter_context(
            probes.run_in_background(scenario.lab, name, sys.executable, "-ISc", script, str(port), name)
        )


def _connect_by_address(scenario: DemoState) -> Iterator[str]:
    yield _check_connectivity(scenario, scenario.container_ips, lambda name: scenario.container_ips[name], "address")


def _connect_by_name(scenario: DemoState) -> Iterator[str]:
    for name, address in sorted(scenario.container_ips.items()):
        for client in (CONTAINERS["h1"][0], CONTAINERS["h3"][1]):
            fqdn = f"{name}.weave.local."
            answer = probes.run(scenario.lab, client, "dig", "+short", fqdn, "A").split()
            expect(answer == [address], f"dig {fqdn} in {client} gave {answer}, not {address}")
            reverse = probes.run(scenario.lab, client, "dig", "+short", "-x", address).split()
            expect(reverse == [fqdn], f"dig -x {address} in {client} gave {reverse}, not {fqdn}")
            resolved = probes.index_by_first_word(
                probes.run(scenario.lab, client, sys.executable, "-ISc", probes.RESOLVE, name).splitlines()
            )
            expect(resolved == {name: address}, f"getaddrinfo({name}) in {client} gave {resolved}")
    yield f"dig A, dig -x and getaddrinfo agree on {len(scenario.container_ips)} names"
    yield _check_connectivity(scenario, scenario.container_ips, lambda name: name, "name")


def _check_connectivity(scenario: DemoState, clients: Iterable[str], place: Callable[[str], str], by: str) -> str:
    """Connect from each client to every container, check the responses, and return a summary."""
    names = sorted(scenario.container_ips)
    for client in sorted(clients):
        places = [place(name) for name in names if name != client]
        lines = probes.run(scenario.lab, client, sys.executable, "-ISc", probes.CLIENT, str(WEB_PORT), *places)
        answers = probes.index_by_first_word(lines.splitlines())
        for name in names:
            if name != client:
                expect(answers.get(place(name)) == name, f"{client} to {name} by {by}: {answers.get(place(name))}")
    return f"{len(list(clients)) * (len(names) - 1)} connections by {by}, each answered by the right container"


def _count_vxlan_packets(scenario: DemoState) -> Iterator[str]:
    """Count VXLAN packets on the underlay with nftables, because tcpdump does not run in a user namespace."""
    source = CONTAINERS["h1"][0]
    target = CONTAINERS["h2"][0]
    pair = "{ " + ", ".join(str(int(ip_address(scenario.container_ips[name]))) for name in (source, target)) + " }"
    # bit offsets from the UDP header: the inner EtherType, IPv4 source and destination, ARP sender and target
    ipv4 = "udp dport 6784 @th,224,16 0x0800"
    arp = "udp dport 6784 @th,224,16 0x0806"
    matches = {
        "carried": [f'iifname {{ "h1", "h2" }} oifname {{ "h1", "h2" }} {ipv4} @th,336,32 {pair} @th,368,32 {pair}'],
        "flooded": [f'oifname "h3" {ipv4} @th,{offset},32 {pair}' for offset in (336, 368)],
        "arp": [f"{arp} @th,{offset},32 {pair}" for offset in (352, 432)],
    }
    with kernel.count_packets(namespace(scenario.lab.name, SWITCH), matches) as packets:
        # without neighbour entries, the container sends an ARP request, which must not leave the host
        probes.run(scenario.lab, source, "ip", "neigh", "flush", "all")
        answer = probes.run(
            scenario.lab, source, sys.executable, "-ISc", probes.CLIENT, str(WEB_PORT), scenario.container_ips[target]
        )
        expect(target in answer.split(), f"{source} did not reach {target}: {answer.strip()}")
    expect(packets["carried"] > 0, "no VXLAN packet was seen between h1 and h2")
    expect(not packets["flooded"], f"h3 received {packets['flooded']} packets between {source} and {target}")
    expect(not packets["arp"], f"{packets['arp']} ARP packets for known addresses crossed the underlay")
    yield f"{source} to {target}: {packets['carried']} VXLAN packets between h1 and h2, none at h3, no ARP on the wire"


def _run_weave_check(scenario: DemoState) -> Iterator[str]:
    source = CONTAINERS["h1"][0]
    target = CONTAINERS["h2"][0]
    client = CONTAINERS["h3"][0]
    for command in (("weave", "check"), ("weave", "check", source, target)):
        done = scenario.lab.execute("h3", *command)
        verdict = (done.stdout or done.stderr).partition("\n")[0]
        output = f"{' '.join(command)}: {verdict}"
        expect(done.returncode == 0, output)
        yield output
    unused = str(max(map(ip_address, scenario.container_ips.values()), key=int) + 1000)
    done = scenario.lab.execute("h3", "weave", "check", client, unused)
    broken_line = next((line for line in done.stdout.splitlines() if "BROKEN" in line), "?")
    expect(
        done.returncode == 1 and unused in broken_line,
        f"the check of {unused}, an unallocated address, reports {broken_line}",
    )
    yield f"weave check {client} {unused}: {broken_line}"


def _restart_router(scenario: DemoState) -> Iterator[str]:
    source = CONTAINERS["h1"][0]
    target = CONTAINERS["h2"][0]
    before = _read_persistent_state(scenario, "h2")
    with probes.run_in_background(
        scenario.lab, source, sys.executable, "-ISc", probes.STREAM, scenario.container_ips[target], str(ECHO_PORT), "3"
    ) as stream:
        scenario.lab.kill("h2")
        yield "router of h2 killed with -9 while web1 and web2 have an open connection"
        yield _check_connectivity(scenario, CONTAINERS["h2"], lambda name: scenario.container_ips[name], "address")
        probes.wait_for(
            lambda: scenario.router_report("h1"),
            lambda seen: "h2" not in probes.connected_peers(seen),
            "h1 did not detect that the router of h2 is down",
            SETTLE_DEADLINE_S,
        )
        output, failed = stream.communicate(timeout=30)
        expect(stream.returncode == 0, f"the connection broke: {(failed.strip().splitlines() or ['?'])[-1]}")
        yield f"the open connection survived: {output.strip()} round trips"
    scenario.lab.start("h2")
    after = probes.wait_for(
        lambda: _read_persistent_state(scenario, "h2"),
        lambda seen: seen == before,
        f"h2 did not restore its state {before}",
        SETTLE_DEADLINE_S,
    )
    probes.wait_for(
        lambda: scenario.router_report("h2"),
        lambda seen: len(probes.connected_peers(seen)) == len(HOSTS) - 1,
        "h2 did not reconnect",
        SETTLE_DEADLINE_S,
    )
    yield f"h2 restarted as {after['name']} with the same ring and {len(before['containers'])} containers"
    scenario.lab.run("h2", "late")
    address = probes.run(scenario.lab, "h2", "weave", "dns-lookup", "late").split()
    expect(len(address) == 1 and address[0] not in scenario.container_ips.values(), f"new container got {address}")
    scenario.lab.remove("late")
    yield f"h2 allocates an unused address to a new container: {address[0]}"


def _read_persistent_state(scenario: DemoState, host: str) -> dict[str, Any]:
    """Return the state that a restart must keep: peer name, IPAM ring and containers."""
    seen = scenario.router_report(host)
    name = probes.report_section(seen, "Router")["Name"]
    ring = [
        (row["Token"], row["Peer"]) for row in probes.report_table_rows(probes.report_section(seen, "IPAM"), "Entries")
    ]
    containers = [
        (row["MAC"], row["Addresses"], row["ContainerID"])
        for row in probes.report_table_rows(seen, "Endpoints")
        if row.get("Local")
    ]
    return {"name": name, "ring": ring, "containers": containers}


def _join_new_host(scenario: DemoState) -> Iterator[str]:
    scenario.lab.up(len(HOSTS) + 1, options=OPTIONS)
    host = host_name(len(HOSTS) + 1)
    _run_container(scenario, host, "web4")
    ipam = probes.report_section(scenario.router_report(host), "IPAM")
    owners = {row["Nickname"]: row["IPs"] for row in probes.report_table_rows(ipam, "Owners")}
    expect(bool(owners.get(host)), f"{host} got no address space: {owners}")
    yield f"{host} joined, was given {owners[host]} addresses and runs web4 at {scenario.container_ips['web4']}"
    probes.wait_for(
        lambda: probes.run(scenario.lab, "web1", "dig", "+short", "web4.weave.local.").split(),
        lambda seen: seen == [scenario.container_ips["web4"]],
        "web1 cannot resolve web4",
        SETTLE_DEADLINE_S,
    )
    yield _check_connectivity(scenario, scenario.container_ips, lambda name: scenario.container_ips[name], "address")


def _join_with_wrong_password(scenario: DemoState) -> Iterator[str]:
    host = host_name(len(HOSTS) + 2)
    number = len(HOSTS) + 2
    scenario.lab.up(number, options=("--password", WRONG_PASSWORD, "--no-dns"))
    joining = probes.wait_for(
        lambda: _connection_errors(scenario, host, str(underlay_address(1))),
        bool,
        f"{host} shows no reason for being refused",
        SETTLE_DEADLINE_S,
    )
    accepting = probes.wait_for(
        lambda: _connection_errors(scenario, "h1", str(underlay_address(number))),
        bool,
        f"h1 shows no reason for refusing {host}",
        SETTLE_DEADLINE_S,
    )
    reason = RefusalReason.WRONG_PASSWORD.message
    expect(all(reason in info for info in (*accepting, *joining)), f"the reasons differ: {accepting} and {joining}")
    expect(host not in probes.connected_peers(scenario.router_report("h1")), f"{host} joined with a wrong password")
    scenario.lab.kill(host)
    yield f"{host} was refused; both hosts report: {reason}"


def _connection_errors(scenario: DemoState, host: str, other: str) -> list[str]:
    """Return the error message of each failed mesh connection from `host` to the underlay address `other`."""
    connections = probes.report_table_rows(probes.report_section(scenario.router_report(host), "Router"), "Connections")
    return [
        str(row["Info"])
        for row in connections
        if str(row["Address"]).startswith(other) and row.get("State") in ("failed", "retrying", "refused")
    ]


def _remove_lab(scenario: DemoState) -> Iterator[str]:
    scenario.lab.down()
    left = kernel.namespaces(f"{PREFIX}{scenario.lab.name}-h")
    expect(not left, f"namespaces are left: {left}")
    home = lab_directory(scenario.lab.name)
    expect(not home.exists(), f"{home} is left")
    yield "no namespace, process or file is left"


STEPS: tuple[tuple[str, StepFunction], ...] = (
    ("three hosts join with a password", _form_mesh),
    ("two containers on each, every address unique and from one range", _start_containers),
    ("every container reaches every other", _connect_by_address),
    ("every container resolves and reaches every other by name", _connect_by_name),
    ("traffic uses VXLAN, without flooding for known addresses", _count_vxlan_packets),
    ("weave check finds what is wrong", _run_weave_check),
    ("a router is killed and restarts; its containers stay connected", _restart_router),
    ("a fourth host joins later and gets address space", _join_new_host),
    ("a wrong password is refused, with the same reason on both ends", _join_with_wrong_password),
)
