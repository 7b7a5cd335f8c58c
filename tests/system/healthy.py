"""Healthy networks of many kinds, in which `weave check` must find nothing: at once, and later.

    .venv/bin/python -m tests.system.healthy                       all kinds, at once and after ten minutes
    .venv/bin/python -m tests.system.healthy --minutes 1 exposed   one kind, after a minute

h1 has the container web, h2 has db, which serves tcp/5432.
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.lab.dockerd import Dockerd
from tests.lab.policy import controllers, from_app, policy
from tests.lab.world import SECRET, World, world
from weave.lab.names import namespace, underlay_address
from weave.lab.probes import run_in_background

PORT = 5432
SERVE = f"import socket, time; s = socket.create_server(('', {PORT})); [s.accept()[0].close() for _ in iter(int, 1)]"
SERVE_6 = (
    f"import socket, time; s = socket.create_server(('::', {PORT}), family=socket.AF_INET6); "
    "[s.accept()[0].close() for _ in iter(int, 1)]"
)
CROWD = 150
"""Containers on each host."""
BUSY = "while True: pass"
BUSY_S = 5.0
"""How long the machine is busy before the check starts."""
HOSTS = ("h1", "h2")


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of network: options of the routers, and the preparation before the check."""

    options: Sequence[str] = ()
    prepare: Callable[[World, ExitStack], None] = lambda _, __: None
    hosts: int = 2
    busy_processes: int = 0
    """Processes that load this machine during the check."""


def _expose(net: World, _: ExitStack) -> None:
    for host in HOSTS:
        net.weave(host, "expose")


def _leave(net: World, _: ExitStack) -> None:
    """Have a third host go for good."""
    net.container("h3", "gone")
    net.agreed("h1", "h2", "h3")
    net.lab.kill("h3")
    net.lab.reboot("h3", start=False)
    net.wait("h1", lambda seen: not all(peer["CarriesTraffic"] for peer in seen["Router"]["Peers"]), "still sees h3")
    net.weave("h1", "rmpeer", "h3")


def _beside_docker(net: World, stack: ExitStack) -> None:
    place = stack.enter_context(TemporaryDirectory(prefix="healthy", ignore_cleanup_errors=True))
    daemon = Dockerd(net.lab.name, "h1", Path(place))
    stack.callback(daemon.close)
    daemon.start()


def _crowd(net: World, stack: ExitStack) -> None:
    for host in HOSTS:
        for number in range(CROWD):
            net.attach(host, stack.enter_context(net.box(host, f"c{number}")))


def _spare_nic(net: World, _: ExitStack) -> None:
    """Plug a second NIC of h2, without an address, into the LAN."""
    host = namespace(net.lab.name, "h2")
    switch = f"{host.removesuffix('h2')}net"
    net.inside(
        "h2",
        "sh",
        "-ec",
        f"ip -n {switch} link add spare master br0 up type veth peer name eth1 netns {host}; ip link set eth1 up",
    )


def _ipv6_only_gateway(net: World, stack: ExitStack) -> None:
    _expose(net, stack)
    for host in HOSTS:
        net.inside(host, "sysctl", "-w", "net.ipv4.ip_forward=0")


def _add_service(net: World, stack: ExitStack, *args: str) -> None:
    _expose(net, stack)
    net.agreed(*HOSTS)
    net.weave("h1", "service", "add", "shop", *args, "--of=db")
    for host in HOSTS:
        net.wait(
            host,
            lambda report: [row["State"] for service in report["Services"] for row in service["Backends"]] == ["up"],
            "has no backend",
        )


def _port_range(net: World, stack: ExitStack) -> None:
    """Add a service with a range whose ports are closed, as those of a media server are between calls."""
    _add_service(net, stack, str(PORT), "4990-5010/udp")


def _kube_proxy(net: World, stack: ExitStack) -> None:
    """Add a VIP, and DNAT each host's own connections to the VIP, as kube-proxy does."""
    vip = underlay_address(50)
    _add_service(net, stack, str(PORT), f"--external-ip={vip}")
    [backend] = net.report("h1")["Services"][0]["Backends"]
    for host in HOSTS:
        net.wait(host, lambda report: any(row["Holder"] for row in report["Outside"]), "knows no owner of the VIP")
        net.inside(
            host,
            "sh",
            "-ec",
            f"iptables -t nat -A OUTPUT -d {vip} -j DNAT --to-destination {backend['Address']}; "
            "iptables -t nat -A POSTROUTING -m conntrack --ctstate DNAT -m addrtype --src-type LOCAL -j MASQUERADE",
        )


KINDS: Mapping[str, Kind] = {
    "plain": Kind(),
    "password": Kind(SECRET),
    "sleeve": Kind(("--no-vxlan",)),
    "ipv6": Kind(("--ipalloc-range=fd00:32::/64",)),
    "dual-stack": Kind(("--ipalloc-range=10.32.0.0/12,fd00:32::/64",)),
    "one-port": Kind(),
    "exposed": Kind(prepare=_expose),
    "ipv6-gateway": Kind(("--ipalloc-range=fd00:32::/64",), _ipv6_only_gateway),
    "spare-nic": Kind(prepare=_spare_nic),
    "port-range": Kind(prepare=_port_range),
    "kube-proxy": Kind(prepare=_kube_proxy),
    "rmpeer": Kind(prepare=_leave, hosts=3),
    "docker": Kind(prepare=_beside_docker),
    "crowd": Kind(prepare=_crowd),
    "load": Kind(busy_processes=8),
}


@contextmanager
def healthy(name: str) -> Iterator[World]:
    """Have a network of a kind while the block runs."""
    kind = KINDS[name]
    with ExitStack() as stack:
        if name == "one-port":  # a policy lets web in, to this port alone
            directory = Path(stack.enter_context(TemporaryDirectory(prefix="healthy")))
            running = stack.enter_context(controllers(f"ok-{name}", kind.hosts, directory))
            net = running.world
        else:
            net = stack.enter_context(world(f"ok-{name}", kind.hosts, kind.options))
        for host, container in zip(HOSTS, ("web", "db"), strict=True):
            net.container(host, container, "--label", f"app={container}")
        stack.enter_context(
            run_in_background(net.lab, "db", sys.executable, "-c", SERVE_6 if name.startswith("ipv6") else SERVE)
        )
        if name == "one-port":
            opened = {**from_app("web"), "ports": [{"protocol": "TCP", "port": PORT}]}
            running.set(policy("db-for-web", "db", ingress=[opened]))
        kind.prepare(net, stack)
        if not net.report("h1")["Services"]:  # each host is the origin of its own record for a service
            net.agreed(*HOSTS)
        yield net


def false_alarms(net: World, *hosts: str) -> list[str]:
    """Return what `weave check` says on these hosts, and between the containers as they see it, beside "ok"."""
    found = []
    ends = {"h1": ("web", "db"), "h2": ("db", "web")}
    for host, words in [(name, words) for name in hosts for words in ((), ends[name])]:
        done = net.lab.execute(host, "weave", "check", *words, timeout=60)
        lines = (done.stdout + done.stderr).splitlines()
        wrong = [line for line in lines if line.startswith(("BROKEN", "?"))]
        if wrong or done.returncode or not lines[0].startswith("ok: "):
            found += [f"{host}# weave check {' '.join(words)}", *(wrong or lines)]
    return found


def check(name: str, net: World, when: str) -> bool:
    """Print what the check says of a network, and say whether that was right."""
    with ExitStack() as stack:
        for _ in range(KINDS[name].busy_processes):
            stack.enter_context(run_in_background(net.lab, "h1", sys.executable, "-c", BUSY))
        time.sleep(BUSY_S if KINDS[name].busy_processes else 0.0)
        found = false_alarms(net, *HOSTS)
    print(f"{name}, {when}: {'FALSE ALARM' if found else 'ok'}", *found, sep="\n    ", flush=True)
    return not found


def main() -> int:
    """Check networks, wait, and check them again."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=10.0, help="how long to wait before the second check")
    parser.add_argument("kinds", nargs="*", choices=[*KINDS, []], help="all by default")
    args = parser.parse_args()
    with ExitStack() as stack:
        nets, right = {}, []
        for name in args.kinds or KINDS:
            nets[name] = stack.enter_context(healthy(name))
            right.append(check(name, nets[name], "at once"))
        time.sleep(args.minutes * 60)
        right += [check(name, net, f"after {args.minutes:g} minutes") for name, net in nets.items()]
    return 0 if all(right) else 1


if __name__ == "__main__":
    sys.exit(main())
