"""Make each event happen to h1."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from typing import assert_never

from tests.runtimes.podman import Podman
from tests.system.containers.deployment import Deployment
from tests.system.containers.matrix import LOCAL_HOST, Container, Event, Kind, Network

DOWNTIME_S = 1.5
"""A process stays down for this long, so that every denied cell is probed without the process."""
NPC_BOOT_DELAY_S = 12.0
"""After a reboot, `weave-npc` starts this much later than the runtime, so that containers run without `weave-npc`."""


def ended_agents(site: Deployment, event: Event) -> list[str]:
    """Return the agents whose network namespaces an event destroys."""
    local = site.containers_of(LOCAL_HOST)
    match event:
        case Event.RESTART_RUNTIME:
            return _names([container for container in local if container.kind is not Kind.ATTACHED])
        case Event.RECREATE:
            return _names(local)
        case Event.REBOOT:
            return [LOCAL_HOST, *_names(local)]
        case _:
            return []


def trigger(site: Deployment, event: Event) -> None:
    """Make an event happen, and wait until all processes and containers run again."""
    lab = site.lab
    for name in ended_agents(site, event):
        site.stop_agent(name)
    match event:
        case Event.NONE:
            pass
        case Event.RESTART_ROUTER | Event.KILL_ROUTER:
            lab.kill(LOCAL_HOST, signal.SIGKILL if event is Event.KILL_ROUTER else signal.SIGTERM)
            time.sleep(DOWNTIME_S)
            lab.start(LOCAL_HOST)
        case Event.RESTART_NPC | Event.KILL_NPC:
            lab.stop_npc(LOCAL_HOST, signal.SIGKILL if event is Event.KILL_NPC else signal.SIGTERM)
            time.sleep(DOWNTIME_S)
            lab.start_npc(LOCAL_HOST)
            lab.wait_for_npc(LOCAL_HOST)
        case Event.RESTART_RUNTIME:
            _restart_runtime(site)
        case Event.REBOOT:
            _reboot(site)
        case Event.FLUSH:
            site.underlay.flush_rulesets(LOCAL_HOST)
        case Event.RECREATE:
            _recreate(site)
        case Event.RECONNECT:
            _reconnect(site)
        case Event.REMOVE_POLICIES:
            site.remove_policies()
        case Event.ADD_POLICIES:
            site.write_policies()
        case _:
            assert_never(event)
    site.inspect(LOCAL_HOST)


def _names(containers: list[Container]) -> list[str]:
    return [container.name for container in containers]


def _restart_runtime(site: Deployment) -> None:
    runtime = site.runtimes[LOCAL_HOST]
    if isinstance(runtime, Podman):
        runtime.run("stop", "--all")
    else:
        runtime.stop()
    runtime.start()


def _reboot(site: Deployment) -> None:
    lab = site.lab
    lab.kill(LOCAL_HOST)
    lab.stop_npc(LOCAL_HOST, signal.SIGKILL)
    site.underlay.unplug(LOCAL_HOST)  # so that no probe arrives while the power cut is half done
    site.runtimes[LOCAL_HOST].cut_power()
    lab.reboot(LOCAL_HOST, start=False)
    site.runtimes[LOCAL_HOST].close()
    site.underlay.configure_host(LOCAL_HOST)
    site.install_runtime(LOCAL_HOST)
    lab.start(LOCAL_HOST)
    with ThreadPoolExecutor(1) as pool:  # Podman waits 5 s for weave-npc at each interface
        starting = pool.submit(site.runtimes[LOCAL_HOST].start)
        time.sleep(NPC_BOOT_DELAY_S)
        lab.start_npc(LOCAL_HOST)
        starting.result()
    lab.wait_for_npc(LOCAL_HOST)
    for container in site.containers_of(LOCAL_HOST):
        if container.kind is Kind.ATTACHED:
            site.start(container)
    site.start_machine_agent(LOCAL_HOST)


def _recreate(site: Deployment) -> None:
    for container in site.containers_of(LOCAL_HOST):
        site.remove(container)
    for container in reversed(site.containers_of(LOCAL_HOST)):
        site.start(container)


def _reconnect(site: Deployment) -> None:
    names = _names([container for container in site.containers if Network.BRIDGE in container.networks])
    for name in names:
        site.runtimes[LOCAL_HOST].run("network", "disconnect", Network.BRIDGE, name)
    for name in reversed(names):
        site.runtimes[LOCAL_HOST].run("network", "connect", Network.BRIDGE, name)
