"""Generate a random history of operations from a seed. No I/O.

An operation is a change of the `Configuration`. `Network.apply` derives the API calls from the difference, so the same
code performs one step of a history and configures fresh hosts.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from tests.system.properties.configuration import (
    ALIASES,
    APPS,
    CONTAINER_SLOTS,
    EGRESS_SLOTS,
    HOSTS,
    LAN_ADDRESS,
    SERVICE_SLOTS,
    SITES,
    Configuration,
    Container,
    Device,
    East,
    Egress,
    Host,
    Ingress,
    Owners,
    Service,
    container_name,
)
from tests.system.underlay import LAN

STEPS = 30
HOST_ADDRESS_INTERVAL = 4
"""After this many steps, a further step changes the published ports or the egress rules with `--via`."""
MAX_RESTARTS = 3
"""The steps of a history that may start a router or `weave-npc`. Each start costs a second or two of CPU time."""
DEVICE_CHANGES = 4
OPTIONS = (
    "--no-flows",
    "--no-flow-cache",
    "--no-source-guard",
    "--no-vxlan",
    "--no-masq-local",
    "--route-subnets",
    "--dns-address=169.254.53.53",
    f"--direct-subnets={LAN.prefixes[0]}",
    f"--bgp={LAN_ADDRESS},as=64512",
)


@dataclass(frozen=True, slots=True)
class Step:
    """One operation, and the configuration after it."""

    description: str
    configuration: Configuration
    via: str = HOSTS[0]
    """The host that receives the API calls for services and egress IPs."""
    stopped: str | None = None
    """A host whose router is down during the operation."""
    flushed: str | None = None
    """A host whose firewall reload flushes the nftables ruleset."""


def generate(seed: int, *, fixed_host: str | None = None) -> list[Step]:
    """Return the history of a seed. The first step starts the hosts.

    `fixed_host` always masquerades. Restoring its state file would rightly revert that setting of `weave expose`.
    """
    return _with_devices(_Generator(Random(seed), fixed_host).history(), Random(seed))


def _with_devices(history: list[Step], random: Random) -> list[Step]:
    """Let some steps also add, change or remove the service with `--via`. The last of these steps leaves it added."""
    west = history[0].configuration.west
    indexes = [index for index, step in enumerate(history) if index and not step.stopped]
    targets = sorted(SITES.values())
    changes: dict[int, Device | None] = {
        index: None if number == DEVICE_CHANGES - 2 else Device(random.choice(targets), random.choice(west))
        for number, index in enumerate(sorted(random.sample(indexes, DEVICE_CHANGES)))
    }
    steps, device = [], None
    for index, step in enumerate(history):
        device = changes.get(index, device)
        description = step.description + (f"; set device = {device}" if index in changes else "")
        steps.append(replace(step, description=description, configuration=replace(step.configuration, device=device)))
    return steps


def _with_used_names(configuration: Configuration) -> Configuration:
    names = {
        (container.host, name)
        for slot, container in configuration.containers.items()
        for name in (container_name(slot), *container.aliases)
    }
    return replace(configuration, used_names=configuration.used_names | names)


class _Generator:
    """Each operation is a method that returns a step, or None if the operation is not possible now."""

    def __init__(self, random: Random, fixed_host: str | None) -> None:
        self._random = random
        self._host_address_random = Random(repr(random.getstate()))
        """Decides the operations on the hosts' own addresses, so that they do not change the other operations."""
        self._fixed_host = fixed_host
        self._attached = 0
        self._current = Configuration(
            east=random.choice([East.ABSENT, East.ABSENT, East.JOINED, East.JOINED, East.STANDALONE]),
            has_password=random.random() < 0.3,
            hosts={host: Host(self._subset(OPTIONS, 0.15)) for host in HOSTS},
        )

    def history(self) -> list[Step]:
        additions = [*[self._attach] * 5, *[self._set_ingress, self._set_domains, self._set_service] * 2]
        additions.append(self._set_egress)
        changes = [self._relabel, self._toggle_alias, self._toggle_backend_drain, self._toggle_host_setting] * 2
        removals = [self._detach, self._remove_service, self._remove_egress, self._remove_policy]
        restarts = [self._toggle_option, self._toggle_npc, self._join_or_leave, self._remove_while_stopped]
        restart_steps = self._random.sample(range(len(additions), STEPS), MAX_RESTARTS)
        steps = [Step(f"start: {self._current}", self._current)]
        for index in range(STEPS):
            operations: list[Callable[[], Step | None]] = [*additions, *changes, *removals * 2, self._flush]
            if index < len(additions):
                operations = [additions[index]]
            elif index in restart_steps:
                operations = restarts
            while (step := self._random.choice(operations)()) is None:
                pass
            self._current = _with_used_names(step.configuration)
            steps.append(replace(step, configuration=self._current))
            if index % HOST_ADDRESS_INTERVAL == 0:
                steps.append(self._use_host_address(is_published=index % (2 * HOST_ADDRESS_INTERVAL) == 0))
                self._current = steps[-1].configuration
        return [*steps, *self._publish_last()]

    def _publish_last(self) -> list[Step]:
        """End most histories with a published service that has a backend. Few histories would have one by chance."""
        random, current = self._host_address_random, self._current
        apps = sorted(container.app for container in current.containers.values() if container.host in current.west)
        if not apps or random.random() > 0.8:
            return []
        slot = min(current.published or SERVICE_SLOTS)
        service = Service(random.choice(apps), is_sticky=False, owners=None)
        published = current.published or {slot: random.choice(current.west)}
        final = replace(current, services={slot: service, **current.services}, published=published)
        return [Step(f"publish services[{slot}] = {final.services[slot]} on {published[slot]}", final)]

    def _use_host_address(self, *, is_published: bool) -> Step:
        """Add, change or remove a published port or an egress rule with `--via`. All services have the same ports."""
        random, current = self._host_address_random, self._current
        rows: dict[Any, str]
        key: int | str
        if is_published:
            table, rows = "published", dict(current.published)
            key, values = random.choice(SERVICE_SLOTS), [host for host in current.west if host not in rows.values()]
        else:
            table, rows = "egress_hosts", dict(current.egress_hosts)
            key, values = random.choice(current.west), [*APPS]
        if key in rows and (not values or random.random() < 0.6):
            del rows[key]
        else:
            rows[key] = random.choice(values)
        changes: dict[str, Any] = {table: rows}
        return Step(f"set {table} = {rows}", replace(current, **changes), via=random.choice(current.west))

    def _attach(self) -> Step:
        free = [slot for slot in CONTAINER_SLOTS if slot not in self._current.containers]
        self._attached += 1
        container = Container(
            f"id{self._attached}", self._random.choice(HOSTS), self._random.choice(APPS), self._subset(ALIASES, 0.2)
        )
        return self._set("containers", self._random.choice(free or CONTAINER_SLOTS), container)

    def _detach(self) -> Step | None:
        return self._remove("containers")

    def _relabel(self) -> Step | None:
        return self._edit_container(lambda container: replace(container, app=self._random.choice(APPS)))

    def _toggle_alias(self) -> Step | None:
        alias = self._random.choice(ALIASES)
        return self._edit_container(lambda container: replace(container, aliases=container.aliases ^ {alias}))

    def _set_service(self) -> Step:
        slot = self._random.choice(SERVICE_SLOTS)
        previous = self._current.services.get(slot)
        service = Service(
            self._random.choice(APPS),
            is_sticky=self._coin(),
            owners=self._owners() if self._coin() else None,
            drained=previous.drained if previous else frozenset(),
        )
        return self._set("services", slot, service)

    def _toggle_backend_drain(self) -> Step | None:
        choices = [
            (slot, replace(service, drained=service.drained ^ {container.id}))
            for slot, service in self._current.services.items()
            for container in self._current.containers.values()
            if container.app == service.app and container.host in self._current.west
        ]
        return self._set("services", *self._random.choice(choices)) if choices else None

    def _remove_service(self) -> Step | None:
        return self._remove("services")

    def _set_egress(self) -> Step:
        return self._set("egress", self._random.choice(EGRESS_SLOTS), Egress(self._random.choice(APPS), self._owners()))

    def _remove_egress(self) -> Step | None:
        return self._remove("egress")

    def _set_ingress(self) -> Step:
        policy = Ingress(
            self._subset(APPS, 0.5),
            is_deny_list=self._coin(),
            selects_all_clusters=self._coin(),
            allows_only_get=self._random.random() < 0.3,
        )
        return self._set("ingress", self._random.choice(APPS), policy)

    def _set_domains(self) -> Step:
        names = self._random.sample(sorted(SITES), self._random.randint(1, 2))
        return self._set("domains", self._random.choice(APPS), frozenset(names))

    def _remove_policy(self) -> Step | None:
        return self._remove(self._random.choice(["ingress", "domains"]))

    def _toggle_host_setting(self) -> Step | None:
        host = self._random.choice(HOSTS)
        setting = self._random.choice(["masquerades", "is_drained", "has_second_subnet"])
        if host == self._fixed_host and setting == "masquerades":
            return None
        return self._set_host(host, **{setting: not getattr(self._current.hosts[host], setting)})

    def _toggle_option(self) -> Step:
        host = self._random.choice(HOSTS)
        options = self._current.hosts[host].options
        option = self._random.choice(sorted(options) if options and self._coin() else OPTIONS)
        return self._set_host(host, options=options ^ {option})

    def _toggle_npc(self) -> Step:
        host = self._random.choice(HOSTS)
        return self._set_host(host, runs_npc=not self._current.hosts[host].runs_npc)

    def _join_or_leave(self) -> Step | None:
        east = {East.STANDALONE: East.JOINED, East.JOINED: East.LEFT}.get(self._current.east)
        return None if east is None else Step(f"h3 {east}", replace(self._current, east=east))

    def _remove_while_stopped(self) -> Step | None:
        step = self._remove(self._random.choice(["services", "egress", "ingress", "domains"]))
        if step is None:
            return None
        stopped = self._random.choice([host for host in HOSTS if host != step.via])
        return replace(step, description=f"{step.description}, while the router of {stopped} is down", stopped=stopped)

    def _flush(self) -> Step:
        host = self._random.choice(HOSTS)
        return Step(f"flush the ruleset of {host}", self._current, flushed=host)

    def _edit_container(self, edit: Callable[[Container], Container]) -> Step | None:
        if not self._current.containers:
            return None
        slot = self._random.choice(sorted(self._current.containers))
        return self._set("containers", slot, edit(self._current.containers[slot]))

    def _set_host(self, host: str, **settings: Any) -> Step:
        return self._set("hosts", host, replace(self._current.hosts[host], **settings))

    def _set(self, table: str, key: object, value: object) -> Step:
        return self._step(f"set {table}[{key}] = {value}", table, {**getattr(self._current, table), key: value})

    def _remove(self, table: str) -> Step | None:
        rows = dict(getattr(self._current, table))
        if not rows:
            return None
        key = self._random.choice(sorted(rows))
        del rows[key]
        return self._step(f"remove {table}[{key}]", table, rows)

    def _step[Key, Value](self, description: str, table: str, rows: Mapping[Key, Value]) -> Step:
        changes: dict[str, Any] = {table: rows}
        return Step(description, replace(self._current, **changes), via=self._random.choice(self._current.west))

    def _owners(self) -> Owners:
        return Owners(*self._random.sample(self._current.west, 2))

    def _subset(self, choices: tuple[str, ...], probability: float) -> frozenset[str]:
        return frozenset(choice for choice in choices if self._random.random() < probability)

    def _coin(self) -> bool:
        return self._random.random() < 0.5
