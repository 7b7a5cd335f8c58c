"""`weave provision`: install or upgrade weave on several hosts, one at a time, with the release's install.sh."""

import hashlib
import io
import tarfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from weave.api.report import Report
from weave.cli.host.install import validate_peer_arguments
from weave.deployer.provision.plan import Action, HostFacts, Release, Step, parse_release, plan_steps
from weave.deployer.reports import peer_name_of, reached_peers
from weave.deployer.ssh import Host, connect
from weave.errors import EnvironmentFailure, LocalError
from weave.system.progress import show_progress
from weave.system.text_files import TextEncodingError, decode_text, read_file

REACH_PEERS_S = 60.0
"""How long a restarted router may take to reach its peers. Hosts behind NAT dial again within about 30 s."""
POLL_S = 1.0
MAX_RELEASE_FILE_BYTES = 256 << 20
"""About ten times the size of a package."""

_READ_FACTS = """
echo "machine=$(uname -m)"
if [ -x /opt/weave/bin/weave ]; then prefix=/opt/weave
elif [ -x /usr/lib/weave/bin/weave ]; then prefix=/usr/lib/weave; echo apt=
elif command -v apt-get >/dev/null && [ -w /usr/lib ]; then prefix=; echo apt=
else prefix=
fi
if [ -n "$prefix" ]; then
    echo "version=$(grep -hs ^__version__ $prefix/lib*/python3*/site-packages/weave/__init__.py | tail -n 1)"
elif command -v weave >/dev/null || [ -S /run/weave/weave.sock ]; then echo foreign=
fi
for runtime in docker podman; do
    if [ -z "$prefix" ] && timeout 20 $runtime container inspect weave >/dev/null; then echo foreign=; fi
done
if [ -d /run/systemd/system ]; then echo systemd=; fi
if systemctl is-active --quiet weave; then echo active=; fi
if [ -e /etc/weave/weave.env ]; then echo configured=; fi
"""
_INSTALL = """
directory=$(mktemp -d /var/tmp/weave-release.XXXXXX); trap 'rm -r "$directory"' EXIT
cd "$directory"; read -r token; tar -xf -
echo "$token" | sh ./install.sh "$@" >stdout 2>stderr || status=$?
cat stdout; cat stderr >&2; exit "${status:-0}"
"""
"""Reads a line with the token, and then the release.

`echo` is built into the shell, so no process has the token as an argument. install.sh writes to files, so that it runs
to its end even if the connection is lost.
"""


@click.command(epilog="Example: weave provision --ipalloc-range 10.32.0.0/12 vps home1 anna@home2")
@click.argument("destinations", nargs=-1, required=True, metavar="HOST...")
@click.option("--ipalloc-range", metavar="CIDR", help="If no host has weave, found a network with this range.")
@click.option(
    "--join",
    "address",
    metavar="ADDRESS",
    help="Where new hosts reach the first host that has weave (its HostName in the ssh configuration).",
)
@click.option(
    "--release",
    "directory",
    type=click.Path(path_type=Path),
    default="dist",
    metavar="DIR",
    help="The directory of the release's files (dist).",
)
@click.option("--dry-run", is_flag=True, help="Only show what each host needs.")
def provision(
    destinations: Sequence[str], ipalloc_range: str | None, address: str | None, directory: Path, dry_run: bool
) -> None:
    """Install or upgrade weave on other hosts, through ssh.

    HOST is an ssh destination, whose user is root or may use sudo. New hosts join the network of the others. Upgrades
    go one host at a time, and stop if a host does not reach its former peers within a minute.
    """
    release = _read_release(directory)
    if address is not None:
        validate_peer_arguments([address])
    with connect(list(dict.fromkeys(destinations))) as connected:
        hosts = {host.name: host for host in connected}
        steps = plan_steps([_read_facts(host) for host in connected], release, ipalloc_range)
        archives = {files: _pack(directory, release, files) for files in dict.fromkeys(step.files for step in steps)}
        first = hosts[steps[0].host.name]
        options = {
            Action.FOUND: ["--ipalloc-range", ipalloc_range or ""],
            Action.JOIN: ["--join", address or first.read_hostname()],
        }
        if not dry_run and any(step.action is Action.UPGRADE for step in steps):
            _require_connected_members(hosts, steps)
        for step in steps:
            host = hosts[step.host.name]
            host.say(_describe(step, release, options.get(step.action, [])))
            if not dry_run and step.action is not Action.KEEP:
                _install(host, step.action, release, archives[step.files], options.get(step.action, []), inviter=first)
        if not dry_run:
            _check_network(first)


def _describe(step: Step, release: Release, options: Sequence[str]) -> str:
    if step.action is Action.KEEP:
        return f"runs weave {release.version} already"
    if step.action is not Action.UPGRADE:
        return f"install weave {release.version} with {' '.join(options)}"
    if step.host.report is None:
        return f"install weave {release.version}, and start the stopped router"
    return f"upgrade weave {step.host.report['Version']} to {release.version}"


def _read_release(directory: Path) -> Release:
    text = _read_release_file(directory / "SHA256SUMS")
    try:
        return parse_release(decode_text(text), str(directory))
    except TextEncodingError as exc:
        raise LocalError(f"cannot read {directory}/SHA256SUMS: {exc.strerror}") from exc


def _read_release_file(path: Path) -> bytes:
    try:
        return read_file(path, MAX_RELEASE_FILE_BYTES)
    except OSError as exc:
        raise LocalError(f"cannot read {path}: {exc.strerror}; pass the release's directory with --release") from exc


def _pack(directory: Path, release: Release, names: Sequence[str]) -> bytes:
    """Return a tar archive of files of the release; raise `LocalError` if a checksum is wrong."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name in names:
            content = _read_release_file(directory / name)
            if release.checksums.get(name) not in (None, hashlib.sha256(content).hexdigest()):
                raise LocalError(f"the checksum of {directory / name} differs from SHA256SUMS; get the file again")
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def _read_facts(host: Host) -> HostFacts:
    facts = dict(line.partition("=")[::2] for line in host.read("inspect the host", _READ_FACTS).splitlines())
    report = _read_report(host)
    return HostFacts(
        name=host.name,
        machine=facts.get("machine", ""),
        uses_apt="apt" in facts,
        installed_version=facts.get("version", "").partition("=")[2].strip(' "'),
        has_systemd="systemd" in facts,
        is_configured="configured" in facts,
        has_foreign_router="foreign" in facts or (report is not None and "active" not in facts),
        report=report,
    )


def _read_report(host: Host) -> Report | None:
    step = "read the router's report"
    result = host.run(step, "weave report")
    return None if result.status else host.parse_json(step, result.stdout)


def _require_connected_members(hosts: Mapping[str, Host], steps: Sequence[Step]) -> None:
    """Refuse to upgrade a partitioned network. Otherwise a repetition would skip the host that stopped the upgrade."""
    members = {peer_name_of(step.host.report): step.host.name for step in steps if step.host.report is not None}
    if len(members) > 1:
        first, *others = members
        advice = "nothing was changed; repair the network with `weave check`, or provision one host alone"
        _wait_for_peers(hosts[members[first]], {peer: members[peer] for peer in others}, advice)


def _install(
    host: Host, action: Action, release: Release, archive: bytes, options: Sequence[str], *, inviter: Host
) -> None:
    """Run install.sh on a host, and wait until its router reaches its former peers, or the inviter."""
    token = ""
    if action is Action.JOIN:
        invitation = inviter.read_json("create an invitation", "weave invite --json")
        token = "".join(str(invitation["token"]).split())  # a further line would be read as the release
        peers = {inviter.read("read the peer name", "weave report -f Router.Name").strip(): inviter.name}
    else:
        before = _read_report(host)
        peers = {} if before is None else reached_peers(before)
    result = host.perform("upload and run install.sh", _INSTALL, *options, stdin=f"{token}\n".encode() + archive)
    host.say(result.stderr)
    if (report := _read_report(host)) is not None and report["Version"] != release.version:
        raise EnvironmentFailure(
            f"{host.name}: the router still runs weave {report['Version']!r} after install.sh; restart it"
        )
    _wait_for_peers(host, peers, "the remaining hosts were not changed; run `weave check` on that host")


def _wait_for_peers(host: Host, peers: Mapping[str, str], advice: str) -> None:
    """Wait until a host's router responds, and reaches these peers. `peers` has the display name of each."""
    step = f"reach {', '.join(sorted(peers.values()))}" if peers else "reach the router"
    host.say(step)
    deadline = time.monotonic() + REACH_PEERS_S
    with show_progress(f"{host.name}: reach the peers"):
        while (report := _read_report(host)) is None or not reached_peers(report).keys() >= peers.keys():
            if time.monotonic() >= deadline:
                missing = [] if report is None else [peers[peer] for peer in peers.keys() - reached_peers(report)]
                names = ", ".join(sorted(missing)) or "the router"
                raise EnvironmentFailure(f"{host.name}: cannot reach {names} within {REACH_PEERS_S:.0f} s; {advice}")
            time.sleep(POLL_S)


def _check_network(host: Host) -> None:
    result = host.attempt("run weave check", "weave check")
    host.say(f"{result.stdout}\n{result.stderr}")
    if result.status:
        raise EnvironmentFailure(f"{host.name}: all hosts have the release, but `weave check` fails; see above")
