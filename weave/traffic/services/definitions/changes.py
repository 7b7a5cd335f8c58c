"""Describe what `weave service add` changed in an existing service. No I/O.

The command replaces the whole definition, so an omitted option returns to its default. The description of such a change
includes the option that restores the old value.
"""

from shlex import quote

from weave.api.traffic.services import CHECK_INTERVAL_S, CHECK_TIMEOUT_S, parse_health_check
from weave.traffic.services.gossip import Service

Settings = dict[str, tuple[str, str]]
"""For each setting: its value, and the options that select the value, which are empty for the default."""


def describe_changes(before: Service, after: Service) -> list[str]:
    """Return one sentence for each setting that differs between two definitions of a service."""
    new = _describe_service_options(after)
    changes = []
    for name, (value, options) in _describe_service_options(before).items():
        new_value, new_options = new[name]
        if value != new_value:
            is_omitted = options and not new_options
            fix = f"; to restore the old value, repeat the command with {options}" if is_omitted else ""
            changes.append(f"{name} changed from {value} to {new_value}{fix}")
    return changes


def _describe_service_options(service: Service) -> Settings:
    spec = service.spec
    check = service.spec.health_check
    ports = ",".join(map(str, sorted(spec.ports)))
    return {
        "ports": (ports, ports),
        "backend selector": _describe_option("--of", "" if spec.targets else spec.selector, spec.name),
        "targets": _describe_option("--to", ",".join(spec.targets), ""),
        "via hosts": _describe_option("--via", ",".join(spec.via_hosts), ""),
        "networks of the forwarders": _describe_forwarder_networks(service),
        "site": _describe_option("--site", spec.site, ""),
        "network of the site": _describe_option("--site-network", spec.site_network, ""),
        "publishing hosts": _describe_option("--publish", ",".join(spec.publish_hosts), ""),
        "health check": _describe_option("--check", str(check), str(parse_health_check("", spec.ports))),
        "health check host": _describe_option("--check-host", check.host, ""),
        "health check interval": _describe_option("--check-interval", f"{check.interval_s}s", f"{CHECK_INTERVAL_S}s"),
        "health check timeout": _describe_option("--check-timeout", f"{check.timeout_s}s", f"{CHECK_TIMEOUT_S}s"),
        "sticky": ("on", "--sticky") if spec.is_sticky else ("off", ""),
        "near": ("on", "--near") if spec.prefers_local_backends else ("off", ""),
        "external IP": (
            ",".join(map(str, service.external_ips)) or "none",
            " ".join(f"--external-ip {address}" for address in service.external_ips),
        ),
        "preferred hosts": _describe_option("--prefer-host", ",".join(spec.owner_policy.preferred_hosts), ""),
        "excluded hosts": _describe_option("--exclude-host", ",".join(spec.owner_policy.excluded_hosts), ""),
    }


def _describe_forwarder_networks(service: Service) -> tuple[str, str]:
    if not service.spec.targets:
        return "none", ""
    subnets = service.fixed_via_subnets
    return ",".join(subnets) or "all", " ".join(f"--address net:{subnet}" for subnet in subnets)


def _describe_option(option: str, value: str, default: str) -> tuple[str, str]:
    return value or "none", "" if value in ("", default) else f"{option} {quote(value)}"
