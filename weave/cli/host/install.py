"""`weave install`, `weave join` and `weave uninstall`: install or remove the router's systemd service."""

import os
import shutil
import sys
from collections.abc import Sequence
from contextlib import suppress
from getpass import getpass
from itertools import islice
from pathlib import Path

import click

from weave.api.client import Client, Unreachable
from weave.defaults import SHARED_OPTIONS
from weave.errors import LocalError
from weave.install import clusters, environment, files, joining, kernel, kernel_features, running_router, validation
from weave.install.environment import split_router_arguments
from weave.install.joining import JoinSettings
from weave.install.layout import PackageLayout, post_install_instructions, start_command
from weave.install.membership import find_membership
from weave.install.peer_arguments import validate_peer_arguments
from weave.install.service_check import check_service_start

MAX_LINES = 100
MAX_LINE = 4096
RELAY_OPTIONS = {"--ipalloc-range": "none", "--cluster-name": "hub", "--network-range": "10.32.0.0/11"}


root_option = click.option(
    "--root",
    type=click.Path(file_okay=False, exists=True, path_type=Path),
    default="/",
    metavar="DIR",
    help="Use the files below DIR, such as a machine image (/).",
)


@click.command(
    epilog="Example: weave install --ipalloc-range 10.32.0.0/12 && systemctl enable --now weave",
    context_settings={"ignore_unknown_options": True},
)
@click.argument("peers", nargs=-1, metavar="[ROUTER OPTION]... [PEER]...")
@click.option("--join", "host", metavar="HOST", hidden=True, help="Same as `weave join HOST`.")
@click.option(
    "--relay",
    is_flag=True,
    help="Install and start a relay, which locations behind NAT join with `weave cluster join`.",
)
@click.option("--undo", is_flag=True, hidden=True, help="Same as `weave uninstall`.")
@root_option
def install(peers: Sequence[str], host: str | None, relay: bool, undo: bool, root: Path) -> None:
    """Write the systemd units, options and password of the router. The service starts only with --relay.

    PEERs are other hosts to connect to, which must have the same password. On a host that replaces a member of a
    network, add --rejoin. `weave router --help` lists the router options.
    Run this command again after each upgrade of weave. Your options and password are kept.
    """
    if undo and (peers or relay or host is not None):
        raise click.UsageError("--undo cannot be combined with peers, router options, --join or --relay")
    if relay and host is not None:
        raise click.UsageError("--relay cannot be combined with --join; a host that joins a relay becomes a relay")
    options, peers = split_router_arguments(peers, "weave install")  # click passes unknown options as peers
    if undo:
        _uninstall_service(root)
    elif host is None:
        _install_service(
            peers, [*_default_relay_options(root, options), *options] if relay else options, root, is_relay=relay
        )
    else:
        _join_network(host, peers, options, root)


@click.command(epilog="Example: weave join 192.0.2.1", context_settings={"ignore_unknown_options": True})
@click.argument("arguments", nargs=-1, required=True, metavar="HOST [ROUTER OPTION]... [PEER]...")
@root_option
def join(arguments: Sequence[str], root: Path) -> None:
    """Install and start the service, and join the network of HOST.

    First run `weave invite` on HOST. Enter its token at the prompt, or pipe the token to this command. This host gets
    the password, the IP range and the other network-wide options from HOST.
    """
    options, hosts = split_router_arguments(arguments, "weave join")
    if not hosts:
        raise click.UsageError("specify the host on which you ran `weave invite`")
    _join_network(hosts[0], hosts[1:], options, root)


@click.command(epilog="Example: weave uninstall   (after `weave reset`)")
@root_option
def uninstall(root: Path) -> None:
    """Stop the service, and remove the installed files that you have not edited.

    To leave the network and to remove weave's devices, rules and state, run `weave reset` first.
    """
    _uninstall_service(root)


def _default_relay_options(root: Path, options: Sequence[str]) -> list[str]:
    """Return the default options of a relay, except those that the command line or the options file sets."""
    explicit = {*files.network_wide_options(root), *(option.partition("=")[0] for option in options)}
    return [f"{name}={value}" for name, value in RELAY_OPTIONS.items() if name not in explicit]


def _refuse_ipam_range_change(options: Sequence[str], root: Path) -> None:
    """Raise `LocalError` if `options` replace a range from which the running router allocates addresses."""
    ranges = environment.parse_option_values(options, ("--ipalloc-range",)).get("--ipalloc-range")
    if ranges is None or root != Path("/"):
        return
    with suppress(Unreachable):
        clusters.require_ranges(clusters.parse_ranges(ranges), Client().report())


def check_host(package: PackageLayout, options: Sequence[str]) -> None:
    """Raise `EnvironmentFailure` if the service could not start on this host, with these additional router options."""
    files.check_service_can_start(package)
    try:
        kernel.check_kernel_options(files.router_arguments_after_install(Path("/"), (), None, options))
        for warning in kernel_features.describe_lost_features():
            click.echo(f"weave: {warning}", err=True)
    except kernel.ProbeUnavailable as exc:
        click.echo(f"weave: {exc}", err=True)


def _install_service(peers: Sequence[str], options: Sequence[str], root: Path, *, is_relay: bool) -> None:
    package = files.installed_package()
    validate_peer_arguments(peers)
    if root == Path("/"):
        check_host(package, options)
    if options:
        validation.check_systemd_service_options(root, peers, None, options)
        _refuse_ipam_range_change(options, root)
    click.echo("\n".join(files.install(package, root, peers, router_options=options)))
    script_mode = os.environ.get("WEAVE_INSTALL_SCRIPT")
    is_scripted = bool(script_mode)
    if root == Path("/") and not is_scripted and shutil.which("haproxy") is None:
        click.echo("policies with HTTP rules need haproxy, which is not installed (Debian: apt install haproxy)")
    if files.is_password_file_missing(root) and not peers:
        raise LocalError(
            "this host has no password yet, and needs the password of its network: write the output of "
            "`weave password` on another host to /etc/weave/password (mode 600), and run this command again"
        )
    if files.is_password_file_missing(root):
        raise LocalError(
            f"this host has no password yet, and needs the same password as {peers[0]}: run "
            f"`weave invite` there and `weave join {peers[0]}` here, or copy "
            f"/etc/weave/password from {peers[0]}"
        )
    if root == Path("/"):
        check_service_start()
    if peers and root == Path("/"):
        _connect_router_to_peers(peers)
    program = _weave_executable(package, root)
    command = start_command(files.router_arguments(root), root, has_systemd=files.has_systemd(root), program=program)
    if not is_relay:
        if script_mode == "upgrade":
            return
        start, *other_steps = post_install_instructions(peers, start=command, program=program)
        _print_next_steps(other_steps if is_scripted and files.has_systemd(root) else [start, *other_steps])
        return
    steps = [f"For each location, run `{program} cluster invite` here; it prints the command for its first host."]
    if files.has_systemd(root):
        _start_service("started the service weave; allow TCP and UDP to its port, 6783 by default")
    else:
        steps.insert(0, f"Start it: {command}")
    _print_next_steps(steps)


def _start_service(message: str) -> None:
    """Start or restart the service, unless `install.sh` runs again and has changed nothing."""
    if os.environ.get("WEAVE_INSTALL_SCRIPT") and not running_router.find_restart_reason():
        return
    files.enable_and_start_service()
    click.echo(message)


def _weave_executable(package: PackageLayout, root: Path) -> str:
    """Return the command that runs weave: `weave` if it is on the PATH, otherwise the program's full path."""
    is_linked = shutil.which("weave") if root == Path("/") else os.path.lexists(root / "usr/local/bin/weave")
    return "weave" if is_linked else f"{package.programs_dir}/weave"


def _connect_router_to_peers(peers: Sequence[str]) -> None:
    """Connect the running router to the peers, because the router reads the options file only at startup."""
    try:
        Client().request_or_raise("POST", "connect", body={"peer": list(peers), "replace": False})
    except Unreachable:
        return
    click.echo(f"the running router is connecting to {', '.join(peers)}")


def refuse_revoked_password(client: Client, password: str, host: str, next_step: str) -> None:
    """Raise `LocalError` if the running router has revoked the password of `host`, and so would ignore it."""
    if not password:
        return
    try:
        verdict = client.request_json("POST", "password", "check", body={"password": password})
    except Unreachable:
        return
    if verdict == {"revoked": True}:
        raise LocalError(
            f"cannot join through {host}: its network uses a password that `weave revoke` has replaced on this host, "
            f"because a revoked host knows it; change the password of that network, then {next_step} with a new token"
        )


def _join_network(host: str, peers: Sequence[str], options: Sequence[str], root: Path) -> None:
    all_peers = [host, *peers]
    validate_peer_arguments(all_peers)
    package = files.installed_package()
    if shared := environment.parse_option_values(options, (*SHARED_OPTIONS, "--password-file", "--no-password")):
        raise click.UsageError(f"a joining host takes {min(shared)} from {host}; omit that option")
    validation.parse_settings_after_install(root, all_peers, None, options)

    def check(network: JoinSettings) -> None:
        validation.check_systemd_service_options(root, [*all_peers, *network.peer_addresses], network, options)

    if root == Path("/"):
        check_host(package, options)
    membership = find_membership(Client() if root == Path("/") else None, files.state_file_path(root))
    features = {joining.JOINING_PEER: "" if membership is None else membership.local_peer}
    network = joining.fetch_settings(
        host, read_invitation_token(host), features, joining.make_settings_validator(check)
    )
    if membership is not None:
        membership.require_same_network(network.inviter, host)
    check(network)
    if membership is not None and root == Path("/"):
        refuse_revoked_password(Client(), network.password, host, "join again")
    all_peers += network.peer_addresses
    lines = files.install(package, root, all_peers, network, keep_peers=membership is not None, router_options=options)
    click.echo("\n".join(lines))
    if not network.password:
        click.echo(
            f"weave: the network of {host} has no password: any machine that can connect to a host can join", err=True
        )
    if files.has_systemd(root):
        _start_service(f"started the service weave, which joins the network of {host}; `weave status` lists the hosts")
    else:
        start = start_command(
            files.router_arguments(root), root, has_systemd=False, program=_weave_executable(package, root)
        )
        _print_next_steps([f"Start it: {start}"])


def read_invitation_token(host: str, invite: str = "weave invite") -> str:
    """Read an invitation token from standard input. Any text around the token is ignored."""
    if sys.stdin.isatty():
        lines = [getpass(f"Token that `{invite}` prints on {host}: ")]
    else:
        lines = list(islice(iter(lambda: sys.stdin.readline(MAX_LINE), ""), MAX_LINES))
    token = next(filter(None, map(joining.find_token, lines)), None)
    if token is None:
        raise LocalError(f"that is not a token of 32 letters and digits; run `{invite}` on {host} to create one")
    return token


def _uninstall_service(root: Path) -> None:
    package = files.installed_package()
    reset = files.build_reset_command(package, root)  # first, because it needs the options, which are removed below
    for line in files.uninstall_files(package, root):
        click.echo(line)
    if reset is not None:
        click.echo(f"The network devices and state of weave are still on this host; `{reset}` removes them.")
    if package.is_debian_package:
        click.echo("The Debian package is still installed; `apt purge weave` removes the package.")


def _print_next_steps(steps: Sequence[str]) -> None:
    click.echo("\nNext:")
    for number, step in enumerate(steps, 1):
        click.echo(f"  {number}. {step}")
