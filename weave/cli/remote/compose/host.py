"""Read and change one project on one host, through ssh.

weave writes only to `.weave/` in the project's directory, which only root can read:

    compose.json    the host's Compose file
    data.json       the `DataRecord`: where the data is, and which paths the copies replace
    files/DIGEST    the copies of configs, secrets and read-only mounts
"""

import json
import time
from collections.abc import Collection, Iterator, Sequence

from weave.cli.progress import show_progress
from weave.cli.remote.compose.copies import Bundle
from weave.cli.remote.compose.data_guard import has_had_writer
from weave.cli.remote.compose.host_file import UNLISTED_SERVICE
from weave.cli.remote.compose.plan import (
    PROJECTS,
    Container,
    DataRecord,
    HostState,
    describe_failed_dependency,
    meets_condition,
    parse_container,
)
from weave.cli.remote.compose.project import Project
from weave.cli.remote.ssh import Host
from weave.errors import EnvironmentFailure

DEPENDENCY_TIMEOUT_S = 600.0
"""How long a dependency may take to become healthy or to complete, as a migration of a database does."""
POLL_S = 1.0
_EMPTY_RECORD = DataRecord(services={}, hosts=(), copied=())

_FIND_DIRECTORY = f"""
name=$1; shift; link={PROJECTS}/$name; directory=$(readlink "$link") || directory=$link
case $directory in /*) ;; *) directory={PROJECTS}/$directory ;; esac
"""
"""Takes the project's name from the first argument."""
COMPOSE = f"""{_FIND_DIRECTORY}
[ -e "$directory/.weave/compose.json" ] || {{ echo "$name is not deployed here; run: weave compose up" >&2; exit 1; }}
cd "$directory"
exec docker compose --project-name "$name" --project-directory "$directory" --env-file /dev/null \
    --file "$directory/.weave/compose.json" "$@"
"""
"""Runs Compose with the further arguments. An adopted project's `.env` must not select other files or profiles."""
_LIST_CONTAINERS = """
ids=$(docker ps -aq --filter "label=com.docker.compose.project=$1" --filter label=com.docker.compose.oneoff=False)
if [ -n "$ids" ]; then docker container inspect $ids; else echo []; fi
"""
_READ_DIRECTORY = f"""{_FIND_DIRECTORY}
fail() {{ echo "$*" >&2; exit 1; }}
if [ $# -gt 0 ] && [ ! -e "$link" ] && [ ! -L "$link" ]; then directory=$1; fi
for used; do
    [ -d "$used" ] || fail "the containers were started in $used, which does not exist on this host"
    [ "$used" -ef "$directory" ] || fail "the project has two directories, $used and $directory"
done
[ -d "$directory" ] || [ ! -L "$link" ] || fail "$link points to $directory, which does not exist"
record={{}}
[ ! -e "$directory/.weave/data.json" ] || record=$(cat "$directory/.weave/data.json")
printf '%s\\n' "$directory" ~ "$record"
echo $(ls "$directory/.weave/files" 2>/dev/null)
[ ! -d "$directory/.weave/files" ] || printf deployed
"""
_LIST_RULES = """
if command -v iptables-save >/dev/null; then iptables-save; fi
if command -v nft >/dev/null; then nft --stateless --terse list ruleset; fi
"""
_LIST_NETWORKS = "docker compose version >&2; docker network inspect $(docker network ls -q)"
_LIST_MISSING = 'for path; do if [ -e "$path" ]; then echo present; else echo missing; fi; done'
_LIST_FILES = """
if [ -d "$1" ]; then cd "$1"; find . -name .weave -prune -o ! -type d -print | head -n "$2"
elif [ -e "$1" ]; then echo .; fi
"""
_ENTER_PRIVATE_DIRECTORY = f"""
link={PROJECTS}/$1; umask 022; mkdir -p {PROJECTS} "$2"; [ -e "$link" ] || ln -s "$2" "$link"
cd -P "$2"; parent=$PWD; umask 077; mkdir -p .weave; cd -P .weave
[ "$PWD" = "${{parent%/}}/.weave" ] && [ -O . ] || {{ echo "$2/.weave is a link, or is not root's" >&2; exit 1; }}
chmod 700 .
"""
_UPLOAD = f"""{_ENTER_PRIVATE_DIRECTORY}
rm -rf upload; mkdir -p files upload/files; tar -xpf - -C upload; [ -e upload/data.json ]
for copy in upload/files/*; do [ ! -e "$copy" ] || [ -e "${{copy#upload/}}" ] || mv "$copy" files/; done
mv upload/compose.json upload/data.json .; rm -r upload
"""
"""`data.json` is the last file of the archive, so an interrupted upload installs no partial copy."""
_RECORD_DATA = f'{_ENTER_PRIVATE_DIRECTORY} printf %s "$3" > data.new; mv data.new data.json'
_REMOVE_COPIES = 'cd "$1/.weave"; shift; for name; do rm -rf -- "./$name"; done'


class ProjectHost:
    """The steps of `weave compose` on one host. The constructor reads the host's state, and changes nothing."""

    def __init__(self, ssh: Host, project: Project) -> None:
        self.ssh = ssh
        self._project = project
        report = ssh.read_json("read the router's report", "weave report")
        containers = self.list_containers()
        used = sorted({container.working_directory for container in containers})
        lines = ssh.read("find the project's directory", _READ_DIRECTORY, project.name, *used).split("\n")
        if len(lines) != 5:
            raise EnvironmentFailure(f"{ssh.name}: cannot find the project's directory: its path has a line break")
        networks = ssh.read_json("list the networks", _LIST_NETWORKS)
        self.state = HostState(
            report=report,
            containers=containers,
            directory=lines[0],
            home=lines[1],
            record=_EMPTY_RECORD | ssh.parse_json(f"read {lines[0]}/.weave/data.json", lines[2]),
            digests=frozenset(lines[3].split()),
            networks={network["Name"]: network for network in networks},
            was_deployed=bool(lines[4]),
        )

    def read_firewall_rules(self) -> str:
        """Return the output of `iptables-save` and `nft list ruleset`."""
        return self.ssh.read("read the firewall rules", _LIST_RULES)

    def list_containers(self) -> list[Container]:
        """Return the project's containers, except those of `docker compose run`."""
        rows = self.ssh.read_json("list the containers", _LIST_CONTAINERS, self._project.name)
        return list(map(parse_container, rows))

    def select_missing(self, paths: Sequence[str]) -> set[str]:
        """Return the paths that do not exist on the host."""
        answers = self.ssh.read("check the sources of the mounts", _LIST_MISSING, *paths).split() if paths else []
        return {path for path, answer in zip(paths, answers, strict=True) if answer == "missing"}

    def list_hidden_files(self, bundle: Bundle) -> Iterator[str]:
        """Describe the host's files that a new copy would hide: a service's data, or files that the copy lacks."""
        for source, names in bundle.copied_sources.items():
            path = self.state.resolve(source)
            if path in self.state.record["copied"]:
                continue
            replaceable = set() if has_had_writer(self.state, path) else names
            files = self.ssh.read(f"list the files in {path}", _LIST_FILES, path, str(len(names) + 1)).splitlines()
            if hidden := {file.removeprefix(".") for file in files} - replaceable:
                yield (
                    f"{self.ssh.name} would mount your {source}, and hide the host's file {path + min(hidden)!r} "
                    f"(to keep the host's files, mount {path} instead)"
                )

    def upload(self, bundle: Bundle, record: DataRecord) -> None:
        """Store the host's Compose file and its new copies. Running containers are not affected."""
        unlisted = {container.service for container in self.state.containers} & self._project.unlisted
        services = {**bundle.model["services"], **dict.fromkeys(sorted(unlisted), UNLISTED_SERVICE)}
        texts = {
            "compose.json": json.dumps({**bundle.model, "services": services}, indent=1, ensure_ascii=False),
            "data.json": json.dumps(record),
        }
        archive = bundle.pack(texts, self.state.digests)
        self.ssh.perform("upload the files", _UPLOAD, self._project.name, self.state.directory, stdin=archive)

    def start(self, bundle: Bundle, new_networks: Sequence[Sequence[str]]) -> None:
        """Create the external networks, and run `docker compose up`."""
        for arguments in new_networks:
            self.ssh.perform(f"create the network {arguments[-1]}", 'docker network create "$@"', *arguments)
        step = "run docker compose up"
        arguments = (self._project.name, "up", "--detach", "--remove-orphans")
        result = self.ssh.attempt(step, COMPOSE, *arguments)
        networks = {network["name"] for network in bundle.model.get("networks", {}).values()}
        if result.status and not networks <= self.state.networks.keys():
            # The router recreates a new network, and Compose can fail with "network not found" during that moment.
            self.ssh.say(result.stderr)
            result = self.ssh.attempt(f"{step} again", COMPOSE, *arguments)
        self.ssh.say(self.ssh.require_success(step, result).stderr)
        self._remove_unused_files(bundle.copies)

    def stop(self, record: DataRecord) -> None:
        """Remove the project's containers and copies, except those of unlisted services. The data stays."""
        if not self.state.services and not self.state.record["hosts"]:
            return
        name = self._project.name
        self.ssh.read("record the directory", _RECORD_DATA, name, self.state.directory, json.dumps(record))
        present = {container.service for container in self.state.containers}
        stopped = sorted(present - self._project.unlisted)
        if stopped:
            script = 'name=$1; shift; docker compose --project-name "$name" down -- "$@"'
            selection = stopped if len(stopped) < len(present) else ()
            self.ssh.say(self.ssh.perform("run docker compose down", script, name, *selection).stderr)
        self._remove_unused_files((), "compose.json")

    def wait_for(self, service: str, condition: str) -> None:
        """Wait until the containers of a service meet a condition of `depends_on`."""
        step = f"wait for {service} ({condition})"
        self.ssh.say(step)
        deadline = time.monotonic() + DEPENDENCY_TIMEOUT_S
        with show_progress(f"{self.ssh.name}: {step}"):
            while pending := [
                row for row in self.list_containers() if row.service == service and not meets_condition(row, condition)
            ]:
                reason = next(filter(None, (describe_failed_dependency(row, condition) for row in pending)), "")
                if reason or time.monotonic() >= deadline:
                    reason = reason or f"it is not ready after {DEPENDENCY_TIMEOUT_S:.0f} s"
                    raise EnvironmentFailure(f"{self.ssh.name}: cannot {step}: {reason}")
                time.sleep(POLL_S)

    def _remove_unused_files(self, wanted_digests: Collection[str], *others: str) -> None:
        mounted = {
            source.rpartition("/")[2] for container in self.list_containers() for source in container.bind_sources
        }
        unused = [f"files/{digest}" for digest in sorted(self.state.digests - {*wanted_digests, *mounted})]
        if unused or others:
            self.ssh.read("remove the old copies", _REMOVE_COPIES, self.state.directory, *unused, *others)
