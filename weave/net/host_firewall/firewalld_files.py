"""Write weave's firewalld zone and policies, and reload firewalld. File I/O is blocking, as the files are small.

firewalld loads new zones and policies only on a full reload. The router requests a reload only if no other program
would lose rules.
"""

import logging
import shutil
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPNetwork
from weave.net.host_firewall.firewalld import (
    FILES,
    ZONE,
    Settings,
    desired_xml_files,
    is_config_loaded,
    is_in_a_zone,
    parse_podman_subnets,
    parse_podman_weave_networks,
    parse_settings,
    plan_file_changes,
    plan_podman_reload,
    runtime_only_settings,
)
from weave.net.limits import SLOW_PROGRAM_DEADLINE_S
from weave.net.model import RequiredInboundPort
from weave.system.commands import first_line, run_program
from weave.system.concurrency import run_concurrently

log = logging.getLogger("weave.net")

DIRECTORY = Path("/etc/firewalld")
ADVICE = (
    "run the router where firewall-cmd is installed, or start it with --no-host-firewall and add the rules that "
    "`weave launch` prints then"
)
PODMAN_LOCK_DEADLINE_S = 8.0
"""Podman locks its networks while it waits for weave's plugin, and that request may be waiting for the firewall."""
PODMAN_ADVICE = "run `podman network reload --all`, or published ports and containers of Podman stay cut off"
UNKNOWN_OPTION = 2
"""Exit status of a firewall-cmd that does not know an option. firewalld before 0.9 has no policies."""
_OTHERS = {
    "direct rules": ("--direct", "--get-all-rules"),
    "passthroughs": ("--direct", "--get-all-passthroughs"),
    "ipsets": ("--get-ipsets",),
}
_FILES_OF_OTHERS = ("direct.xml", "ipsets/*.xml")
"""Permanent settings of other programs. If neither these files nor such run-time settings exist, there is nothing to
compare."""


class _ConfigState(Enum):
    """Whether firewalld has loaded the current contents of weave's files."""

    UNKNOWN = auto()
    NEEDS_RELOAD = auto()
    LOADED = auto()
    LEFT_TO_OPERATOR = auto()
    """A reload would discard runtime-only settings. The router tries again only after a file has changed."""


class FirewalldConfigManager:
    """Owns weave's files in the configuration of the firewalld that manages this network namespace."""

    def __init__(self, namespace: int | None, directory: Path = DIRECTORY) -> None:
        self._netns_fd = namespace
        self._directory = directory
        self._config_state = _ConfigState.UNKNOWN

    async def reconcile(self, bridge: str, exposed: Iterable[IPNetwork], ports: Iterable[RequiredInboundPort]) -> bool:
        """Put the bridge into a zone, and allow weave's traffic; return whether any file had to be changed."""
        others = [
            path.read_text(errors="replace")
            for path in sorted(self._directory.glob("zones/*.xml"))
            if path != self._directory / ZONE
        ]
        return await self._apply_files(desired_xml_files(bridge, exposed, ports, has_zone=is_in_a_zone(bridge, others)))

    async def wipe(self) -> bool:
        """Remove weave's firewalld zone and policy files; return whether there were any."""
        return await self._apply_files({})

    async def _apply_files(self, desired: Mapping[str, str]) -> bool:
        actual = {name: path.read_text(errors="replace") for name in FILES if (path := self._directory / name).exists()}
        changes = plan_file_changes(desired, actual)
        for name, text in changes.items():
            self._write_or_delete(self._directory / name, text)
        if changes:
            self._config_state = _ConfigState.NEEDS_RELOAD
        if self._config_state in (_ConfigState.UNKNOWN, _ConfigState.NEEDS_RELOAD):
            await self._reload_if_no_runtime_only_rules()
            self._config_state = _ConfigState.LOADED
        return bool(changes)

    def _write_or_delete(self, path: Path, text: str | None) -> None:
        try:
            if text is None:
                path.unlink(missing_ok=True)
                return
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot write {path}: {exc.strerror}; {ADVICE}") from exc

    async def _reload_if_no_runtime_only_rules(self) -> None:
        """Reload firewalld, unless other programs would lose runtime rules."""
        try:
            running, permanent = await self._zones_and_policies()
        except EnvironmentFailure:  # a listing fails if firewalld detects a removed file in the middle of it
            running, permanent = await self._zones_and_policies()
        if self._config_state is _ConfigState.UNKNOWN and is_config_loaded(running, permanent):
            return  # not after a change of files, which firewalld detects a little later
        running |= await self._direct_rules_and_ipsets()
        if any(running[name] for name in _OTHERS) or any(map(any, map(self._directory.glob, _FILES_OF_OTHERS))):
            permanent |= await self._direct_rules_and_ipsets("--permanent")
        networks = await self._inspect_podman_networks()
        weave_networks = parse_podman_weave_networks(networks)
        lost = runtime_only_settings(running, permanent, parse_podman_subnets(networks))
        if lost:
            self._config_state = _ConfigState.LEFT_TO_OPERATOR
            raise EnvironmentFailure(
                "firewalld must reload to accept container traffic, but a reload would discard runtime-only settings "
                f"({', '.join(lost)}); to keep them, run `firewall-cmd --runtime-to-permanent`, "
                "then run `firewall-cmd --reload`"
            )
        await self._firewall_cmd("--reload")
        if shutil.which("podman"):
            await self._reload_podman_networks(weave_networks)

    async def _reload_podman_networks(self, weave_networks: frozenset[str]) -> None:
        """Restore Podman's firewall rules, without detaching any container from a weave network."""
        if not weave_networks:
            await self._run_podman("network", "reload", "--all")
            return
        containers = await self._run_podman("ps", "--format", "{{.Names}} {{.Networks}}")
        reloaded, skipped = plan_podman_reload(containers, weave_networks)
        if skipped:
            log.warning(
                "the firewalld reload may have removed Podman's rules for containers that are in both a weave "
                "network and another network; run `podman network reload` with their names",
                extra=fields(containers=",".join(skipped)),
            )
        if reloaded:
            await self._run_podman("network", "reload", *reloaded)

    async def _zones_and_policies(self) -> tuple[dict[str, frozenset[str]], dict[str, frozenset[str]]]:
        """Return firewalld's runtime configuration and its permanent configuration."""
        zones, policies, saved_zones, saved_policies = await self._run_firewall_cmd_queries(
            [
                ["--list-all-zones"],
                ["--list-all-policies"],
                ["--permanent", "--list-all-zones"],
                ["--permanent", "--list-all-policies"],
            ]
        )
        return (
            parse_settings("zone", zones) | parse_settings("policy", policies),
            parse_settings("zone", saved_zones) | parse_settings("policy", saved_policies),
        )

    async def _direct_rules_and_ipsets(self, *which: str) -> Settings:
        """Return firewalld's direct rules and ipsets."""
        outputs = await self._run_firewall_cmd_queries([(*which, *query) for query in _OTHERS.values()])
        settings = {name: frozenset(output.splitlines()) for name, output in zip(_OTHERS, outputs, strict=True)}
        for name in " ".join(settings["ipsets"]).split():
            try:
                entries = (await self._firewall_cmd(*which, f"--ipset={name}", "--get-entries")).split()
            except EnvironmentFailure:  # firewall-cmd does not list entries that expire, and a reload loses them
                entries = [f"unknown {' '.join(which)}"]
            settings[f"ipset {name}"] = frozenset(entries)
        return settings

    async def _run_firewall_cmd_queries(self, queries: Sequence[Sequence[str]]) -> list[str]:
        """Run the `firewall-cmd` queries concurrently, because the command starts slowly; return each output."""
        return await run_concurrently(*(partial(self._firewall_cmd, *query) for query in queries))

    async def _firewall_cmd(self, *options: str) -> str:
        done = await run_program(["firewall-cmd", *options], b"", self._netns_fd, ADVICE, SLOW_PROGRAM_DEADLINE_S)
        if done.returncode == UNKNOWN_OPTION:
            return ""
        if done.returncode:
            raise EnvironmentFailure(
                f"`firewall-cmd {' '.join(options)}` failed: {first_line(done.stderr or done.stdout)}"
            )
        return done.stdout.decode(errors="replace")

    async def _inspect_podman_networks(self) -> str:
        """Return the output of `podman network inspect` for all networks; empty without Podman."""
        if not shutil.which("podman"):
            return ""
        with trio.move_on_after(PODMAN_LOCK_DEADLINE_S):
            names = (await self._run_podman("network", "ls", "--quiet")).split()
            return await self._run_podman("network", "inspect", *names) if names else ""
        raise EnvironmentFailure(
            "timed out listing Podman's networks; the reload of firewalld is postponed, because "
            "it could remove Podman's rules"
        )

    async def _run_podman(self, *arguments: str) -> str:
        done = await run_program(["podman", *arguments], b"", self._netns_fd, PODMAN_ADVICE, SLOW_PROGRAM_DEADLINE_S)
        if done.returncode:
            raise EnvironmentFailure(
                f"`podman {' '.join(arguments)}` failed: {first_line(done.stderr)}; {PODMAN_ADVICE}"
            )
        return done.stdout.decode(errors="replace")
