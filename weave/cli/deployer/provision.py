"""`weave provision`: install or upgrade weave on several hosts."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from weave.deployer.provision.inputs import pack_files, read_facts, read_release
from weave.deployer.provision.installation import Installation
from weave.deployer.provision.plan import Action, Release, Step, plan_steps
from weave.deployer.ssh import connect
from weave.install.peer_arguments import validate_peer_arguments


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

    HOST is an ssh destination, whose user is root or may use sudo. New hosts are installed in parallel, and join the
    network of the others. Upgrades go one host at a time, and stop if a host does not reach its former peers within a
    minute.
    """
    release = read_release(directory)
    if address is not None:
        validate_peer_arguments([address])
    with connect(list(dict.fromkeys(destinations))) as connected:
        hosts = {host.name: host for host in connected}
        with ThreadPoolExecutor() as pool:
            steps = plan_steps(list(pool.map(read_facts, connected)), release, ipalloc_range)
        file_lists = dict.fromkeys(step.files for step in steps)
        archives = {files: pack_files(directory, release, files) for files in file_lists}
        options = {
            Action.FOUND: ["--ipalloc-range", ipalloc_range or ""],
            Action.JOIN: ["--join", address or hosts[steps[0].host.name].read_hostname()],
        }
        for step in steps:
            hosts[step.host.name].say(_describe(step, release, options.get(step.action, [])))
        if not dry_run:
            Installation(hosts, steps, release, archives, options).run()


def _describe(step: Step, release: Release, options: Sequence[str]) -> str:
    if step.action is Action.KEEP:
        return f"runs weave {release.version} already"
    if step.action is not Action.UPGRADE:
        return f"install weave {release.version} with {' '.join(options)}"
    if step.host.report is None:
        return f"install weave {release.version}, and start the stopped router"
    return f"upgrade weave {step.host.report['Version']} to {release.version}"
