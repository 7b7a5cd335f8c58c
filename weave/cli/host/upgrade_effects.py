"""List the containers and sites that a router of 3.1 leaves open, and that this release restricts.

`weave provision` prints the list before it upgrades any host. install.sh runs this module before it restarts the
router, so `weave sites` still has the findings of the old router.
"""

import json
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

import click

from weave.api import codes
from weave.api.diagnosis.ignored_labels import find_misspelt_policy_labels
from weave.api.traffic.sites import SITE_LABEL, ProxyType, SitesReport, is_traefik_enabled
from weave.model.addresses import ip_network
from weave.model.containers.policy_labels import ALLOW_LABEL
from weave.traffic.sites.traefik.access_control import find_login_typo

READ_TIMEOUT_S = 120.0
_DOCKER_POOLS = (ip_network("172.16.0.0/12"), ip_network("192.168.0.0/16"))
_BRIDGE_PREFIX_LENGTH = 20
"""A longer prefix in 192.168.0.0/16 is a LAN."""
_NO_BROADCAST = "will get no broadcast or all-hosts multicast; give the clients that use those a DNS name"
_INSPECT = """
command -v {runtime} >/dev/null || {{ echo []; exit; }}
ids=$(timeout 60 {runtime} ps -aq)
if [ -n "$ids" ]; then timeout 60 {runtime} container inspect $ids; else echo []; fi
"""

RunScript = Callable[[str], str | None]
"""Runs a script on a host with `sh -e`, and returns its output; None if the script fails."""


def list_upgrade_effects(run: RunScript) -> Iterator[str]:
    """Describe each affected container or site of a host, with its remedy."""
    labels_by_name: dict[str, Mapping[str, str]] = {}
    for runtime in ("docker", "podman"):
        if (rows := _read_json(run, _INSPECT.format(runtime=runtime))) is None:
            yield f"cannot list the containers of {runtime}; check their labels against docs/upgrade.md"
        for row in rows or ():
            labels_by_name[row.get("Name", row["Id"]).removeprefix("/")] = row["Config"].get("Labels") or {}
    for name, labels in sorted(labels_by_name.items()):
        yield from _describe_policy_labels(name, labels)
    yield from _describe_policies(_read_json(run, "weave policy ls --json"))
    sites = {
        name: labels for name, labels in labels_by_name.items() if SITE_LABEL in labels or is_traefik_enabled(labels)
    }
    if not sites:
        return
    if (report := _read_json(run, "weave sites --json")) is None:
        yield "cannot list the sites; check their labels against docs/upgrade.md"
    elif report["Proxies"]:
        for name, labels in sorted(sites.items()):
            yield from _describe_traefik_labels(name, labels) if is_traefik_enabled(labels) else ()
        yield from _describe_caddy_sites(report)


def _read_json(run: RunScript, script: str) -> Any:
    with suppress(ValueError):
        return json.loads(run(script) or "")
    return None


def _describe_policy_labels(name: str, labels: Mapping[str, str]) -> Iterator[str]:
    for key, intended in find_misspelt_policy_labels(labels).items():
        yield f"{name} will be closed from its next start; correct its label {key!r} to {intended}"
    if ALLOW_LABEL in labels:
        yield f"{name} {_NO_BROADCAST}"


def _describe_policies(policies: list[Mapping[str, str]] | None) -> Iterator[str]:
    if policies is None:
        yield "cannot list the policies; check them against docs/upgrade.md"
    for policy in policies or ():
        if policy["source"] != "label" and policy["kind"].endswith("Policy"):
            yield f"if the policy {policy['name']} restricts ingress, its containers {_NO_BROADCAST}"


def _describe_traefik_labels(name: str, labels: Mapping[str, str]) -> Iterator[str]:
    if typo := find_login_typo(labels):
        yield f"the sites of {name} will answer 404, because its label {typo.key!r} {typo.reason}"
    for key, value in sorted(labels.items()):
        if key.lower().endswith("list.sourcerange") and any(map(_may_cover_gateway, value.split(","))):
            yield (
                f"{key!r} of {name} will not admit Docker's gateway, from which IPv6 clients and the proxy's host "
                "connect; to admit them, enable IPv6 in the proxy's network, or list the gateway as a single IP"
            )


def _may_cover_gateway(entry: str) -> bool:
    try:
        prefix = ip_network(entry.strip(), strict=False)
    except ValueError:
        return False
    first, second = _DOCKER_POOLS
    is_in_pool = prefix.overlaps(first) or (prefix.overlaps(second) and prefix.prefixlen <= _BRIDGE_PREFIX_LENGTH)
    return is_in_pool and 0 < prefix.prefixlen < prefix.max_prefixlen


def _describe_caddy_sites(report: SitesReport) -> Iterator[str]:
    if all(proxy["Type"] == ProxyType.TRAEFIK for proxy in report["Proxies"]):
        return
    ignored = (row for row in report["Findings"] if row["Finding"]["Code"] == codes.SITE_MIDDLEWARES_IGNORED.code)
    for name in sorted({name for row in ignored for name in row["Sites"]}):
        yield f"Caddy will omit {name} if its Traefik router has a login; write that site's block in your Caddyfile"


def _run_locally(script: str) -> str | None:
    try:
        done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, timeout=READ_TIMEOUT_S, check=True)
    except subprocess.SubprocessError:
        return None
    return done.stdout


if __name__ == "__main__":
    for effect in list_upgrade_effects(_run_locally):
        click.echo(f"after the upgrade: {effect}")
