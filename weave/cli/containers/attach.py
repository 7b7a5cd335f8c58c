"""Commands that connect containers and the host to the network: attach, detach, expose, hide."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from weave.api.address_request import format_address_request, parse_address_requests
from weave.api.client import Client, Refused
from weave.api.diagnosis.ignored_labels import close_misspelt_policy_labels
from weave.cli import completion
from weave.cli.allocation_wait import explain_allocation_delay
from weave.cli.common import print_addresses, router_client, with_output_options
from weave.cli.containers.dns import qualify_name
from weave.cli.containers.options import with_attach_options
from weave.cli.containers.plugin_file import read_cni_config_file
from weave.cli.containers.resolve import (
    is_netns_name_invalid_for_dns,
    resolve_container_or_raw_id,
    resolve_running_container,
)
from weave.cli.containers.resolver_hint import warn_if_not_using_weave_dns
from weave.cli.containers.runtime_files import ResolvedContainer
from weave.errors import LocalError
from weave.model.addresses import parse_address
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.model.containers.policy_labels import POLICY_LABELS
from weave.system.text_files import read_file

DEFAULT_EXTRA = "net1"
"""The default name of the first additional interface in Kubernetes."""
BEGIN = "# begin weave"
END = "# end weave"
MAX_HOSTS_FILE_BYTES = 16 << 20
"""Enough for a hosts file that contains a blocklist."""


def rewrite_hosts_file(path: str, addresses: Sequence[str], names: Sequence[str], extra: Sequence[str]) -> None:
    """Write the container's addresses and additional `name:address` entries into its hosts file.

    Weave's previous entries are replaced. The file is changed in place, because it is mounted into the container.
    """
    try:
        text = read_file(Path(path), MAX_HOSTS_FILE_BYTES).decode()
        Path(path).write_text(add_hosts_entries(text, addresses, names, extra), encoding="utf-8")
    except (OSError, UnicodeDecodeError) as exc:
        raise LocalError(f"the container is attached, but its hosts file {path} cannot be rewritten: {exc}") from exc


def add_hosts_entries(text: str, addresses: Sequence[str], names: Sequence[str], extra: Sequence[str]) -> str:
    """Return the text of an /etc/hosts file with weave's entries appended as one block."""
    block = [f"{address}\t{' '.join(_fqdns_and_short_names(names))}" for address in addresses if names]
    for word in extra:
        name, colon, address = word.partition(":")
        if not name or not colon:
            raise LocalError(f"--add-host {word!r} is invalid: expected NAME:ADDRESS")
        block.append(f"{parse_address(address)}\t{name}")
    kept = _remove_hosts_block(text.splitlines())
    return "\n".join([*kept, BEGIN, *block, END, ""]) if block else "\n".join([*kept, ""])


def _fqdns_and_short_names(names: Sequence[str]) -> list[str]:
    """Return each name with and without its domain."""
    return list(dict.fromkeys(word for name in names for word in (name, name.partition(".")[0])))


def _remove_hosts_block(lines: Sequence[str]) -> list[str]:
    kept: list[str] = []
    is_inside = False
    for line in lines:
        if line == BEGIN:
            is_inside = True
        if not is_inside:
            kept.append(line)
        if line == END:
            is_inside = False
    return kept


@click.command(epilog="Example: weave attach net:10.32.2.0/24 --name c1 blue   (after `ip netns add blue`)")
@click.argument(
    "words",
    nargs=-1,
    required=True,
    metavar="[ADDRESS]... CONTAINER",
    shell_complete=completion.complete_running_containers,
)
@click.option(
    "-h",
    "--name",
    "--fqdn",
    "names",
    multiple=True,
    metavar="NAME",
    help="DNS name to register (the container's name). Repeatable.",
)
@with_attach_options
@click.option(
    "--plugin",
    "plugin",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="Create the interface (net1) with another CNI plugin, from this CNI configuration or "
    "NetworkAttachmentDefinition.",
)
@click.option("--rewrite-hosts", is_flag=True, help="Add the address to the container's /etc/hosts (Docker, Podman).")
@click.option(
    "--add-host",
    "extra_hosts",
    multiple=True,
    metavar="NAME:ADDRESS",
    help="Additional entry for the container's /etc/hosts. Repeatable.",
)
@with_output_options
def attach(
    words: Sequence[str],
    names: Sequence[str],
    without_dns: bool,
    interface: str | None,
    mac: str | None,
    mtu: int | None,
    default_route: bool,
    no_multicast_route: bool,
    labels: Sequence[str],
    plugin: str | None,
    rewrite_hosts: bool,
    extra_hosts: Sequence[str],
    as_json: bool,
) -> None:
    """Attach a container to the network and print its addresses.

    CONTAINER is a network namespace (a path, or a name as in `ip netns`), a process (pid:4711), or a running container
    of Docker or Podman. ADDRESS is 10.32.0.5/12, net:10.32.2.0/24 (any free address in it) or net:default.
    """
    router = router_client()
    target = resolve_running_container(words[-1])
    if plugin is not None:
        others = [names, without_dns, mtu, default_route, no_multicast_route, labels, rewrite_hosts, extra_hosts]
        if any(others):
            raise LocalError(
                f"with --plugin, only addresses, --interface and --mac are allowed; put other settings in {plugin}"
            )
        print_addresses(
            _attach_secondary_interface(router, target, plugin, words[:-1], interface, mac), as_json=as_json
        )
        return
    body = {
        "netns": target.netns,
        "addresses": _parse_address_requests(words[:-1]),
        "fqdns": [] if without_dns else [qualify_name(router, name) for name in names],
        "own_fqdn": None if without_dns else _default_fqdn(router, target),
        "interface": interface,
        "mac": mac,
        "mtu": mtu,
        "default_route": default_route,
        "multicast_route": not no_multicast_route,
        "labels": add_policy_labels(labels, target.labels),
    }
    with explain_allocation_delay(router):
        done = router.request_json("PUT", "attachment", target.owner_id, body=body)
    if rewrite_hosts or extra_hosts:
        _rewrite_container_hosts(target, done, extra_hosts)
    print_addresses(done, as_json=as_json)
    if not without_dns and target.netns is not None and target.netns.startswith("/proc/"):
        warn_if_not_using_weave_dns(router, target)
    if is_netns_name_invalid_for_dns(target) and not names and not without_dns:
        click.echo(
            f"weave: {target.owner_id} is not a valid DNS name, so no name was registered; give one with -h NAME",
            err=True,
        )


def add_policy_labels(arguments: Sequence[str], runtime_labels: Mapping[str, str]) -> list[str]:
    """Return the values of `--label`, and the container's own policy labels that they do not override.

    A policy label names services of the container's Compose project, so that project comes with it.
    """
    own = close_misspelt_policy_labels(runtime_labels)
    keys = () if own.keys().isdisjoint(POLICY_LABELS) else (*POLICY_LABELS, COMPOSE_PROJECT, COMPOSE_SERVICE)
    overridden = {argument.partition("=")[0] for argument in arguments}
    return [*arguments, *(f"{key}={own[key]}" for key in keys if key in own and key not in overridden)]


def _attach_secondary_interface(
    router: Client,
    target: ResolvedContainer,
    plugin: str,
    addresses: Sequence[str],
    interface: str | None,
    mac: str | None,
) -> object:
    """Create an interface with the plugins of a CNI configuration file."""
    capabilities = {"ips": list(addresses), "mac": mac}
    body = {
        "interface": interface or DEFAULT_EXTRA,
        "configuration": read_cni_config_file(Path(plugin)),
        "capabilities": {key: value for key, value in capabilities.items() if value},
    }
    return router.request_json("PUT", "extra", target.owner_id, query={"netns": str(target.netns)}, body=body)


def _parse_address_requests(arguments: Sequence[str]) -> list[str]:
    return [format_address_request(request) for request in parse_address_requests(arguments)]


def _default_fqdn(router: Client, target: ResolvedContainer) -> str | None:
    """Return the container's default DNS name; None if the container has no name, or if DNS is disabled."""
    try:
        return None if target.fqdn is None else qualify_name(router, target.fqdn)
    except Refused as error:
        if error.reason == "off":
            return None
        raise


def _rewrite_container_hosts(target: ResolvedContainer, response: object, extra_hosts: Sequence[str]) -> None:
    assert isinstance(response, dict)
    if target.hosts_file is None:
        raise LocalError(f"{target.owner_id} is attached, but has no /etc/hosts of its own, so --rewrite-hosts failed")
    addresses = [str(address).partition("/")[0] for address in response["addresses"]]
    rewrite_hosts_file(target.hosts_file, addresses, [str(name).rstrip(".") for name in response["fqdns"]], extra_hosts)


@click.command(epilog="Example: weave detach blue")
@click.argument(
    "words",
    nargs=-1,
    required=True,
    metavar="[ADDRESS]... CONTAINER",
    shell_complete=completion.make_report_completer("attached_container_ids"),
)
@click.option("--interface", metavar="NAME", help="Detach only this interface (all).")
@with_output_options
def detach(words: Sequence[str], interface: str | None, as_json: bool) -> None:
    """Detach a container, or remove some of its addresses, and print the removed addresses."""
    query: dict[str, str | list[str]] = {"addresses": _parse_address_requests(words[:-1])}
    if interface is not None:
        query["interface"] = interface
    target = resolve_container_or_raw_id(words[-1])
    removed = router_client().request_json("DELETE", "attachment", target.owner_id, query=query)
    if target.netns is None and not _addresses_from_response(removed):
        if as_json:
            print_addresses(removed, as_json=True)
        raise LocalError(f"there is no container {words[-1]!r} on this host; `weave ps` lists attached containers")
    _print_removed_addresses(
        removed, f"{' '.join(words)} was not attached here; `weave ps` lists attached containers", as_json=as_json
    )


def _print_removed_addresses(removed: object, empty_warning: str, *, as_json: bool) -> None:
    """Print the removed addresses. Warn if there are none, because the argument may be mistyped."""
    if _addresses_from_response(removed) or as_json:
        print_addresses(removed, as_json=as_json)
        return
    click.echo(f"weave: {empty_warning}", err=True)


def _addresses_from_response(removed: object) -> object:
    assert isinstance(removed, dict)
    return removed["addresses"]


@click.command(epilog="Example: weave expose -h h1.weave.local")
@click.argument("words", nargs=-1, metavar="[ADDRESS]...")
@click.option("-h", "--fqdn", metavar="NAME", help="DNS name to register for the host.")
@click.option("--without-masquerade", is_flag=True, help="Do not masquerade the outbound traffic of containers.")
@with_output_options
def expose(words: Sequence[str], fqdn: str | None, without_masquerade: bool, as_json: bool) -> None:
    """Give this host addresses on the container network, and print them. The command is idempotent."""
    router = router_client()
    body = {
        "addresses": _parse_address_requests(words),
        "fqdn": None if fqdn is None else qualify_name(router, fqdn),
        "masquerade": not without_masquerade,
    }
    with explain_allocation_delay(router):
        done = router.request_json("POST", "expose", body=body)
    print_addresses(done, as_json=as_json)


@click.command(epilog="Example: weave hide")
@click.argument("words", nargs=-1, metavar="[ADDRESS]...")
@with_output_options
def hide(words: Sequence[str], as_json: bool) -> None:
    """Remove some or all of this host's addresses from the container network, and print the removed addresses."""
    removed = router_client().request_json("DELETE", "expose", query={"addresses": _parse_address_requests(words)})
    what = f"{' '.join(words)} was not exposed" if words else "nothing was exposed"
    _print_removed_addresses(removed, f"{what} here; `weave ps weave:expose` lists exposed addresses", as_json=as_json)
