"""A running lab that follows a `Configuration`, and the observation of that lab."""

import json
import shutil
import signal
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from tests.lab.world import World
from tests.system.policy_lab import DEADLINE_S
from tests.system.properties.configuration import (
    DEVICE_SERVICE,
    DEVICE_SERVICE_ADDRESS,
    DOMAIN,
    EAST_HOST,
    FIRST_HOST,
    FLOW_PORT,
    HTTP_PORT,
    LAN_MACHINE,
    SERVICE_PORT,
    SITES,
    Configuration,
    Container,
    East,
    Owners,
    container_name,
    egress_ip,
    external_ip,
    service_address,
    service_name,
)
from tests.system.properties.expectation import Kind, Observation, Probe, expect, gained, missing
from tests.system.properties.history import Step
from tests.system.properties.hosts import Hosts
from tests.system.properties.manifests import manifests
from tests.system.properties.traffic import Traffic
from weave.api.client import NotRunning
from weave.lab import kernel, probes
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace
from weave.system.text_files import replace_file

STEP_S = 0.3
"""Each configuration of a history lasts at least this long, so that every UDP flow sends a packet under it."""


class Violation(AssertionError):  # noqa: N818 - a failed assertion
    """The network does not have the property."""

    def __init__(self, summary: str, details: list[str]) -> None:
        super().__init__("\n    ".join([f"{summary}:", *details]))


class Network:
    """Makes the API calls that turn one configuration into the next."""

    def __init__(self, hosts: Hosts, traffic: Traffic, configuration: Configuration, *, has_flows: bool) -> None:
        """Start hosts without containers, services and policies. With `has_flows`, each container sends UDP flows."""
        self.hosts = hosts
        self.configuration = Configuration(configuration.east, configuration.has_password, configuration.hosts)
        self._traffic = traffic
        self._has_flows = has_flows
        self._stopped: set[str] = set()
        hosts.create(configuration)
        self._add_machine(LAN_MACHINE, hosts.lan_netns)
        for host in configuration.hosts:
            self._expose(host)
            self._set_second_subnet(host, was_set=False)
            self._set_drain(host, was_set=False)
        self._start_controllers()

    def perform(self, step: Step) -> None:
        """Perform one step of a history."""
        with ExitStack() as stack:
            if step.stopped:
                stack.enter_context(self.router_down(step.stopped))
            self.apply(step.configuration, step.via)
        if step.flushed:
            probes.run(self.hosts, step.flushed, "nft", "flush", "ruleset")
        time.sleep(STEP_S)

    def apply(self, configuration: Configuration, via: str = FIRST_HOST) -> None:
        """Change the network to this configuration, and wait until all routers have received the change."""
        previous = self.configuration
        for slot, container in previous.containers.items():
            if slot not in configuration.containers or configuration.containers[slot].id != container.id:
                self._detach(slot)
        remaining = self.configuration.containers
        self.configuration = configuration
        self._change_hosts(previous)
        self._write_policies(previous)
        for slot, container in configuration.containers.items():
            if container != remaining.get(slot):
                self._attach(slot, remaining.get(slot))
        self._change_services(previous, via)
        self._change_device(previous)
        self._change_egress(previous, via)
        self._wait_for_gossip()

    @contextmanager
    def router_down(self, host: str, number: signal.Signals = signal.SIGTERM) -> Iterator[None]:
        """Stop a router while the block runs."""
        self.hosts.kill(host, number)
        self._stopped.add(host)
        yield
        self._stopped.remove(host)
        self.hosts.start(host)

    def cut_power(self, off: str) -> None:
        """Reboot all hosts at once, and start all but one. Their runtimes then attach the same containers again."""
        remaining = self.configuration.without(off)
        for slot in self.configuration.containers:
            self._traffic.remove(container_name(slot))
        self.hosts.kill_controllers()
        for host in self.configuration.hosts:
            self.hosts.kill(host)
        for host in self.configuration.hosts:
            self.hosts.reboot(host, start=False)
        probes.run(self.hosts, off, "ip", "link", "set", "eth0", "down")
        self.configuration = remaining
        for host in remaining.hosts:
            self.hosts.start(host)
        self._start_controllers()
        for slot in remaining.containers:
            self._attach(slot, None)

    def move_policies_to_set(self) -> None:
        """Apply the policy file in each cluster, which removes the file. All hosts then enforce the policies."""
        if (
            not manifests(self.configuration)
            or self.hosts.client(FIRST_HOST).request("GET", "policy", "set").status > 200
        ):
            return  # an earlier release has no set
        hosts = {host: replace(settings, runs_npc=True) for host, settings in self.configuration.hosts.items()}
        self.apply(replace(self.configuration, hosts=hosts))
        for host in hosts:
            self.hosts.wait_for_npc(host)
        exported = shutil.copy(self.hosts.policy_dir / "policies.yaml", self.hosts.policy_dir.with_name("set.yaml"))
        for host in {self.configuration.is_east(host): host for host in hosts}.values():
            command = ("weave", "policy", "apply", str(exported), "--watch=1")
            probes.run(self.hosts, host, *command, timeout=DEADLINE_S)

    def start_flows(self) -> None:
        for name in (LAN_MACHINE, *map(container_name, self.configuration.containers)):
            self._traffic.start_flows(name)

    def container_netns(self, slot: int) -> str:
        return namespace(self.hosts.name, self.configuration.containers[slot].host, container_name(slot))

    def resolve_sites(self) -> None:
        """Resolve all external names in all containers, so that the domain name rules learn the IPs."""
        lookups = [
            Probe(container_name(slot), Kind.LOOKUP, name) for slot in self.configuration.containers for name in SITES
        ]
        self._traffic.probe(lookups, lookups)

    def observe(self, all_probes: Observation, awaited: Observation) -> Observation:
        """Run probes, and wait longer for those that have an answer in `awaited`."""
        packets = [probe for probe in all_probes if probe.kind is not Kind.PEERS]
        return {
            **self._traffic.probe(packets, {probe for probe, answers in awaited.items() if answers}),
            **{probe: self._peers(probe.client) for probe in all_probes if probe.kind is Kind.PEERS},
        }

    def settle(self) -> Observation:
        """Wait until the network behaves as its configuration says, and return that behaviour."""
        expected = expect(self.configuration)
        deadline = time.monotonic() + DEADLINE_S
        while True:
            self.resolve_sites()
            observed = self.observe(expected, expected)
            if observed == expected:
                return observed
            if time.monotonic() > deadline:
                differences = [*gained(observed, expected), *missing(observed, expected)]
                raise Violation("the network does not behave as configured", differences)

    def _call(self, host: str, method: str, *path: str, **arguments: object) -> None:
        self.hosts.client(host).request_or_raise(method, *path, body=arguments or None)

    def _peers(self, host: str) -> frozenset[str]:
        try:
            router = self.hosts.report(host)["Router"]
        except NotRunning:
            return frozenset()
        connections = [*router["Connections"], *router["ClusterConnections"]]
        return frozenset(row["NickName"] for row in connections if row["State"] == "established")

    def _start_controllers(self) -> None:
        hosts = [host for host, settings in self.configuration.hosts.items() if settings.runs_npc]
        for host in hosts:
            self.hosts.start_npc(host)
        for host in hosts:
            self.hosts.wait_for_npc(host)

    def _change_hosts(self, previous: Configuration) -> None:
        if previous.east is East.JOINED and self.configuration.east is East.LEFT:
            self._call(EAST_HOST, "POST", "clusters", "leave")
        for host in self.hosts.set_options(self.configuration):
            self.hosts.kill(host, signal.SIGTERM)
            self.hosts.start(host)
        for host, settings in self.configuration.hosts.items():
            before = previous.hosts[host]
            if settings.masquerades != before.masquerades:
                self._expose(host)
            self._set_second_subnet(host, was_set=before.has_second_subnet)
            self._set_drain(host, was_set=before.is_drained)
            if settings.runs_npc and not before.runs_npc:
                self.hosts.start_npc(host)
            if before.runs_npc and not settings.runs_npc:
                self.hosts.remove_npc(host)

    def _expose(self, host: str) -> None:
        addresses = _with_prefixes(self.configuration.bridge_addresses(host))
        self._call(host, "POST", "expose", addresses=addresses, masquerade=self.configuration.hosts[host].masquerades)

    def _set_second_subnet(self, host: str, *, was_set: bool) -> None:
        if self.configuration.hosts[host].has_second_subnet != was_set:
            address = f"{self.configuration.second_subnet_address(host)}/16"
            self._call(host, "DELETE" if was_set else "POST", "expose", addresses=[address])

    def _set_drain(self, host: str, *, was_set: bool) -> None:
        if self.configuration.hosts[host].is_drained != was_set:
            self._call(host, "DELETE" if was_set else "PUT", "drain")

    def _write_policies(self, previous: Configuration) -> None:
        policies = manifests(self.configuration)
        if policies != manifests(previous):
            text = "\n---\n".join(map(json.dumps, policies)) or "# no policies\n"
            replace_file(self.hosts.policy_dir / "policies.yaml", [text], 0o644)

    def _add_machine(self, name: str, netns: str, resolver: str = "") -> None:
        self._traffic.add(name, kernel.NETNS_DIR / netns, resolver)
        if self._has_flows:
            self._traffic.start_flows(name)

    def _attach(self, slot: int, before: Container | None) -> None:
        """Attach a new container, or change the label and the names of a running container."""
        container = self.configuration.containers[slot]
        netns = self.container_netns(slot)
        addresses = self.configuration.container_addresses(slot)
        if before is None:
            self.hosts.add_container_namespace(netns)
            self._add_machine(container_name(slot), netns, self.configuration.bridge_addresses(container.host)[0])
        if before is None or before.app != container.app:
            self._call(
                container.host,
                "PUT",
                "attachment",
                container.id,
                netns=str(kernel.NETNS_DIR / netns),
                addresses=_with_prefixes(addresses),
                fqdns=[f"{container_name(slot)}.{DOMAIN}"],
                labels=[f"app={container.app}"],
                default_route=True,
            )
        for alias in sorted(container.aliases ^ (before.aliases if before else frozenset())):
            method = "PUT" if alias in container.aliases else "DELETE"
            self._call(container.host, method, "name", container.id, addresses[0], fqdn=f"{alias}.{DOMAIN}")

    def _detach(self, slot: int) -> None:
        remaining = dict(self.configuration.containers)
        container = remaining.pop(slot)
        self._traffic.remove(container_name(slot))
        self._call(container.host, "DELETE", "attachment", container.id)
        kernel.delete_namespace(self.container_netns(slot))
        self.configuration = replace(self.configuration, containers=remaining)
        self._wait_for_gossip()

    def _change_services(self, previous: Configuration, via: str) -> None:
        for slot in sorted(previous.services.keys() - self.configuration.services.keys()):
            self._call(via, "DELETE", "service", service_name(slot))
        for slot, service in self.configuration.services.items():
            before = previous.services.get(slot)
            host = self.configuration.published.get(slot)
            if (
                before is None
                or replace(before, drained=service.drained) != service
                or host != previous.published.get(slot)
            ):
                self._call(
                    via,
                    "PUT",
                    "service",
                    service_name(slot),
                    ports=[f"{SERVICE_PORT}:{HTTP_PORT}", f"{FLOW_PORT}/udp"],
                    of=f"label:app={service.app}",
                    sticky=service.is_sticky,
                    addresses=[f"{service_address(slot)}/16"],
                    external_ips=[external_ip(slot)] if service.owners else [],
                    publish=[host] if host else [],
                    **(self._owner_arguments(service.owners) if service.owners else {}),
                )
            toggled = service.drained ^ (before.drained if before else frozenset())
            for container in self.configuration.containers.values():
                if container.id in toggled and container.app == service.app:
                    self._drain_backend(via, slot, container, undo=container.id not in service.drained)

    def _drain_backend(self, via: str, slot: int, container: Container, *, undo: bool) -> None:
        def backends() -> list[str]:
            services = [row for row in self.hosts.report(via)["Services"] if row["Name"] == service_name(slot)]
            return [backend["ContainerID"] for service in services for backend in service["Backends"]]

        probes.wait_for(backends, lambda ids: container.id in ids, f"{container.id} was no backend", DEADLINE_S)
        self._call(via, "POST", "service", service_name(slot), "drain", container=container.id, undo=undo)

    def _change_device(self, previous: Configuration) -> None:
        """Use only one host: another host could claim the service IP only after the next garbage collection."""
        device = self.configuration.device
        if device == previous.device:
            return
        if device is None:
            self._call(FIRST_HOST, "DELETE", "service", DEVICE_SERVICE)
            return
        arguments = {"to": [device.target], "via": [device.host], "addresses": [f"{DEVICE_SERVICE_ADDRESS}/16"]}
        self._call(FIRST_HOST, "PUT", "service", DEVICE_SERVICE, ports=[f"{SERVICE_PORT}:{HTTP_PORT}"], **arguments)

    def _change_egress(self, previous: Configuration, via: str) -> None:
        for slot in sorted(previous.egress.keys() - self.configuration.egress.keys()):
            self._call(via, "DELETE", "egress", egress_ip(slot))
        for slot, rule in self.configuration.egress.items():
            if rule != previous.egress.get(slot):
                arguments = {"from": [f"label:app={rule.app}"], **self._owner_arguments(rule.owners)}
                self._call(via, "PUT", "egress", egress_ip(slot), **arguments)
        old, new = previous.egress_hosts.items(), self.configuration.egress_hosts.items()
        for method, rules in (("POST", new - old), ("DELETE", old - new)):
            for host, app in sorted(rules):
                self._call(via, method, "egress", "via", host, **{"from": [f"label:app={app}"]})

    def _owner_arguments(self, owners: Owners) -> dict[str, list[str]]:
        others = [host for host in self.configuration.west if host not in (owners.preferred, owners.standby)]
        return {"prefer_hosts": [owners.preferred], "exclude_hosts": others}

    def _wait_for_gossip(self) -> None:
        """Wait until the running routers of west list the configured objects. The next operation may use any host."""
        configuration = self.configuration
        expected = {
            *(container.id for container in configuration.containers.values() if container.host in configuration.west),
            *map(service_name, configuration.services),
            *([DEVICE_SERVICE] if configuration.device else []),
            *map(egress_ip, configuration.egress),
            *(
                f"{service_name(slot)} on {host}"
                for slot, host in configuration.published.items()
                if slot in configuration.services
            ),
            *(f"label:app={app} via {host}" for host, app in configuration.egress_hosts.items()),
        }
        optional = {container.id for container in configuration.containers.values() if container.host in self._stopped}
        for host in sorted(set(configuration.west) - self._stopped):
            probes.wait_for(
                partial(self.hosts.report, host),
                lambda report: _listed_objects(report) | optional == expected | optional,
                f"{host} did not list exactly {sorted(expected)}",
                DEADLINE_S,
            )


@contextmanager
def network(configuration: Configuration, *, has_flows: bool) -> Iterator[Network]:
    """Provide a lab with this configuration, and remove the lab afterwards."""
    with temporary_lab("history") as lab, ExitStack() as stack:
        hosts = Hosts(lab.name)
        stack.callback(hosts.kill_controllers)
        traffic = Traffic()
        stack.callback(traffic.close)
        try:
            running = Network(hosts, traffic, configuration, has_flows=has_flows)
            running.apply(configuration)
            yield running
        except Exception as exc:
            exc.add_note(World(hosts).logs())
            raise


def _with_prefixes(addresses: tuple[str, str]) -> list[str]:
    return [f"{addresses[0]}/16", f"{addresses[1]}/64"]


def is_forwarder(endpoint: Mapping[str, Any]) -> bool:
    """Return whether a row of a report's endpoints is a forwarder."""
    return bool(endpoint["ContainerID"].startswith("via:"))


def _listed_objects(report: Mapping[str, Any]) -> set[str]:
    return {
        *(row["ContainerID"] for row in report["Endpoints"] if row["Interface"] and not is_forwarder(row)),
        *(row["Name"] for row in report["Services"]),
        *(f"{row['Name']} on {host}" for row in report["Services"] for host in row.get("Publish", ())),
        *(f"{row['From'][0]} via {row['Via']}" if "Via" in row else row["Address"] for row in report["Egress"]),
    }
