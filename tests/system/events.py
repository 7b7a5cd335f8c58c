"""Make each event happen in a running lab, and restore the lab afterwards."""

import signal
import time
from typing import assert_never

from tests.system.deployment import BGP_VIP, Deployment
from tests.system.matrix import BACKEND_EVENTS, HOSTS, OWNER, Event, replaced_backends
from tests.system.underlay import ANNOUNCED
from weave.lab import kernel
from weave.lab.controllers import restart_controller

BACKENDS = ("web1", "web2")
GOSSIP_S = 2.0
"""Time for h1 to receive the routes that h2 advertises. No report shows that it has received them."""


def add_spares(site: Deployment, event: Event) -> None:
    """Start the spare backends of an event. They start after the open connections, which are thus on web1 and web2."""
    spares = [f"spare{number}" for number in replaced_backends(event)]
    for name in spares:
        site.attach(name)
    site.wait_for_backends(*BACKENDS, *spares)
    if event is Event.SHUTDOWN:  # a stopping router withdraws only the routes that another host is known to advertise
        site.wait_for_routes("h2", _routes_of_shop(site, 1))
        time.sleep(GOSSIP_S)


def close_ports(site: Deployment) -> None:
    """Do the first half of `EXIT`. The health checks pass until `trigger`, so the racing connections come first."""
    for name in BACKENDS:
        site.agents[name].call("close_ports")


def trigger(site: Deployment, event: Event) -> None:
    """Make an event happen."""
    match event:
        case Event.NONE:
            pass
        case Event.RESTART | Event.KILL:
            site.lab.kill("h2", signal.SIGTERM if event is Event.RESTART else signal.SIGKILL)
            site.lab.start("h2")
            site.wait_for_links()
            site.wait_for_backends(*BACKENDS)
        case Event.REBOOT:
            _reboot(site, "h2", ("web2", "c2", *["m2"] * site.setup.egress))
        case Event.FLUSH:
            site.underlay.flush_rulesets(*HOSTS)
        case Event.DRAIN | Event.EXIT:
            for name in BACKENDS:
                site.agents[name].call("fail_health_check")
        case Event.REMOVE:
            for name in BACKENDS:
                site.detach(name)
        case Event.SHUTDOWN:
            site.weave(OWNER, "stop")
            site.underlay.unplug(OWNER)
        case Event.POWER_LOSS:
            site.underlay.unplug(OWNER)
            site.lab.kill(OWNER)
        case Event.PARTITION:
            site.underlay.partition()
        case _:
            assert_never(event)
    if event in BACKEND_EVENTS:
        site.wait_for_backends("spare1", "spare2")


def restore(site: Deployment, event: Event) -> None:
    """Replace the backends that an event took out of service, and remove their spares."""
    if event not in BACKEND_EVENTS:
        return
    for name in BACKENDS:
        if name in site.agents:
            site.detach(name)
        site.attach(name)
    for name in ("spare1", "spare2"):
        site.detach(name)
    site.wait_for_backends(*BACKENDS)


def await_bgp(site: Deployment) -> None:
    """Wait until the gateway routes each service to its backend's host.

    Until then a connection works too, but it enters at another host, and ends when that host fails or its route goes.
    """
    for number in (1, 2):
        site.wait_for_gateway(f"h{number}", _routes_of_shop(site, number))


def _routes_of_shop(site: Deployment, number: int) -> list[str]:
    """Return the addresses that a host advertises by BGP while it has a backend of this service."""
    return [*site.addresses[f"shop{number}"], *ANNOUNCED.addresses(BGP_VIP + number)]


def _reboot(site: Deployment, host: str, containers: tuple[str, ...]) -> None:
    site.underlay.remove_second_nic(host)
    site.lab.reboot(host, start=False)
    for name in (host, *containers):
        site.stop_agent(name)
    site.underlay.configure_host(host)
    site.underlay.add_nic_on_same_lan(host)
    site.lab.start(host)
    restart_controller(site.lab, host)
    site.start_agent(host, kernel.NETNS_DIR / site.underlay.netns(host))
    for name in containers:
        site.attach(name)
    site.wait_for_links()
    site.wait_for_backends(*BACKENDS)
