"""`weave dns`: list, resolve, add and remove the names of weave DNS."""

import re
from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus

import click

from weave.api.client import Client, Refused
from weave.cli import completion
from weave.cli.common import GroupWithSuggestions, fetch_api_list, print_json, router_client, with_output_options
from weave.cli.containers.resolve import resolve_container_or_raw_id
from weave.cli.status.commands import print_status
from weave.defaults import EXTERN_OWNER_ID
from weave.model.addresses import parse_address, parse_ip_interface

_LIKE_AN_ADDRESS = re.compile(r"\d+(\.\d+){3}(/.*)?|[0-9a-f]*:[0-9a-f]*:[0-9a-f:.]*(/.*)?", re.IGNORECASE)


@click.group(cls=GroupWithSuggestions, epilog="Example: weave dns lookup db")
def dns() -> None:
    """List, resolve, add and remove DNS names."""


@dns.command(name="ls", epilog="Example: weave dns ls")
@with_output_options
def list_names(as_json: bool) -> None:
    """List the DNS names of all hosts."""
    print_status("dns", as_json=as_json)
    for row in () if as_json else _fetch_external_names():
        click.echo(f"{row['Name']} -> {row['Target']}")


def _fetch_external_names() -> list[dict[str, str]]:
    try:
        return fetch_api_list("own-name")
    except Refused as error:
        if error.status != HTTPStatus.NOT_FOUND:  # a router with --no-dns lacks the route
            raise
        return []


@dns.command(name="add", epilog="Example: weave dns add 192.0.2.9 -h printer.weave.local")
@click.argument(
    "words",
    nargs=-1,
    required=True,
    metavar="[ADDRESS]... [CONTAINER]",
    shell_complete=completion.make_report_completer("attached_container_ids"),
)
@click.option("-h", "--fqdn", metavar="NAME", help="DNS name to register (the container's name).")
def dns_add(words: Sequence[str], fqdn: str | None) -> None:
    """Register a DNS name for a container, or for arbitrary addresses.

    A name without a container belongs to the network: it outlasts this host, and any host can remove it.
    So does a name in another domain, or a wildcard such as '*.home.example.com'. Its CONTAINER may run on any host, or
    be a service.
    """
    router = router_client()
    if fqdn is not None and _is_in_other_domain(router, fqdn):
        _request_for_targets(router, "PUT", fqdn, words)
        return
    owner_id, addresses, name = _parse_record_arguments(words, fqdn)
    if name is None:
        raise click.UsageError("the DNS name is missing; specify it with -h NAME")
    full = qualify_name(router, name)
    for address in addresses or _fetch_container_addresses(router, owner_id):
        router.request_or_raise("PUT", "name", owner_id, address, body={"fqdn": full})


def _is_in_other_domain(router: Client, name: str) -> bool:
    """Return whether a name is a wildcard, or is outside the weave domain."""
    fqdn = f"{name.lower().removesuffix('.')}."
    if "*" in fqdn or fqdn.count(".") < 2:
        return "*" in fqdn
    with suppress(Refused):  # a router without DNS has no domain
        return not f".{fqdn}".endswith(f".{router.request_or_raise('GET', 'domain').text.strip()}")
    return False


def _request_for_targets(router: Client, method: str, fqdn: str, words: Sequence[str]) -> None:
    """Add or remove the targets of a name in another domain. A container's ID is replaced by its name."""

    def request(target: str) -> None:
        fields = {"fqdn": fqdn, "target": target}
        if method == "PUT":
            router.request_or_raise(method, "own-name", body=fields)
        else:
            router.request_or_raise(method, "own-name", query=fields)

    for word in words:
        try:
            request(parse_address_argument(word) if is_address(word) else word)
        except Refused as error:
            name = resolve_container_or_raw_id(word).fqdn if error.reason == "not-found" else None
            if name is None:
                raise
            request(name)


@dns.command(name="rm", epilog="Example: weave dns rm 192.0.2.9 -h printer.weave.local")
@click.argument(
    "words",
    nargs=-1,
    metavar="[ADDRESS]... [CONTAINER]",
    shell_complete=completion.make_report_completer("attached_container_ids"),
)
@click.option(
    "-h",
    "--fqdn",
    metavar="NAME",
    shell_complete=completion.make_report_completer("dns_names"),
    help="Remove only this name (all).",
)
def dns_remove(words: Sequence[str], fqdn: str | None) -> None:
    """Remove the DNS names of a container, or of arbitrary addresses.

    For a name in another domain, -h NAME alone removes all its targets.
    """
    router = router_client()
    if fqdn is not None and _is_in_other_domain(router, fqdn):
        if not words:
            router.request_or_raise("DELETE", "own-name", query={"fqdn": fqdn})
        _request_for_targets(router, "DELETE", fqdn, words)
        return
    if not words:
        raise click.UsageError("specify an address or a container")
    owner_id, addresses, _ = _parse_record_arguments(words, fqdn)
    query = {} if fqdn is None else {"fqdn": qualify_name(router, fqdn)}
    if not addresses:
        router.request_or_raise("DELETE", "name", owner_id, query=query)
    for address in addresses:
        router.request_or_raise("DELETE", "name", owner_id, address, query=query)
    with suppress(Refused):  # a router without DNS has no names
        _warn_of_remote_names(router, owner_id, addresses, query.get("fqdn"))


def _warn_of_remote_names(router: Client, owner_id: str, addresses: Sequence[str], fqdn: str | None) -> None:
    """Warn of each matching DNS record that remains, because it belongs to another host's container."""
    records = router.request_json("GET", "name")
    assert isinstance(records, list)
    for record in records:
        name, address = record["Hostname"], record["Address"]
        is_same_name = fqdn is None or name.rstrip(".") == fqdn.lower().rstrip(".")
        if record["ContainerID"] == owner_id and is_same_name and (not addresses or address in addresses):
            click.echo(
                f"weave: {name} ({address}) is registered by the peer {record['Origin']}; "
                "to remove the name, run this command on that host",
                err=True,
            )


@dns.command(name="lookup", epilog="Example: weave dns lookup c1")
@click.argument("name", shell_complete=completion.make_report_completer("dns_names"))
@with_output_options
def dns_lookup(name: str, as_json: bool) -> None:
    """Print the addresses of a DNS name, one per line. The weave domain is optional."""
    if not name.strip():
        raise click.UsageError("the DNS name must not be empty")
    response = router_client().request_json("GET", "lookup", name)
    if as_json:
        print_json(response)
        return
    assert isinstance(response, dict)
    for address in response["addresses"]:
        click.echo(address)


def _parse_record_arguments(arguments: Sequence[str], fqdn: str | None) -> tuple[str, list[str], str | None]:
    """Parse the arguments of `dns add` or `dns rm` into a container ID, IP addresses and a DNS name."""
    addresses = [parse_address_argument(word) for word in arguments if is_address(word)]
    others = [word for word in arguments if not is_address(word)]
    if len(others) > 1 or (others and arguments[-1] != others[0]):
        raise click.UsageError("invalid arguments: expected addresses, followed by at most one container")
    if others:
        target = resolve_container_or_raw_id(others[0])
        return target.owner_id, addresses, fqdn or target.fqdn
    if fqdn is None:
        raise click.UsageError("the DNS name is missing; specify a container or -h NAME")
    return EXTERN_OWNER_ID, addresses, fqdn


def is_address(argument: str) -> bool:
    """Return whether an argument has the form of an IP address, with or without a prefix length."""
    return _LIKE_AN_ADDRESS.fullmatch(argument) is not None


def parse_address_argument(argument: str) -> str:
    """Parse an address; raise `LocalError` if it is invalid."""
    return str(parse_ip_interface(argument).ip if "/" in argument else parse_address(argument))


def _fetch_container_addresses(router: Client, owner_id: str) -> list[str]:
    """Return the addresses of a container's interfaces, or its IPAM allocations if it is not attached."""
    try:
        attached = router.request_json("GET", "attachment", owner_id)
    except Refused as error:
        if error.reason != "not-found":
            raise
        attached = [router.request_json("GET", "ip", owner_id)]
    assert isinstance(attached, list)
    return [str(address).partition("/")[0] for attachment in attached for address in attachment["addresses"]]


@dns.command(name="args", epilog="Example: docker run -d $(weave dns args) nginx")
@with_output_options
def dns_args(as_json: bool) -> None:
    """Print the options of `docker run` (or `podman run`) that make weave DNS the container's resolver.

    If the bridge has no address yet, the router allocates one.
    """
    router = router_client()
    address = router.request_or_raise("POST", "dns-address").text.strip()
    domain = router.request_or_raise("GET", "domain").text.strip().rstrip(".")
    if as_json:
        print_json({"address": address, "domain": domain})
    else:
        click.echo(f"--dns={address} --dns-search={domain}")


def qualify_name(router: Client, name: str) -> str:
    """Append the router's DNS domain to a single-label name."""
    return name if "." in name else f"{name}.{router.request_or_raise('GET', 'domain').text.strip()}"
