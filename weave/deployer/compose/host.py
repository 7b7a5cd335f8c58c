"""Read and change one project on one host, through ssh.

weave keeps its own files in `.weave/` in the project's directory, which only root can read:

    releases/N/     compose.json and manifest.json of a release, and unpinned.yaml for `compose pull`
    compose.json    a link to the Compose file of the current release
    files/DIGEST    the copies of configs, secrets and mounts, which the releases share
    data.json       the `Record`, with the history
    ledger          the image references that weave has created
    started.json    the containers after the last start, until the record has their places
    lock, lease     the owner of the lock, and the time of its last activity

A deployment owns the lock while one of its steps runs, and for `LEASE_S` afterwards. A step runs in a session of its
own, so it finishes without ssh. Each step first verifies the owner, so a deployment that has lost the lock stops.
"""

import json
import posixpath
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from itertools import batched
from typing import Any

from weave.api.diagnosis.check import CheckReport, FindingReport
from weave.api.diagnosis.quotes import list_failing_containers
from weave.api.replacements import Phase
from weave.api.text.check import format_finding
from weave.api.traffic.sites import ProxyReport
from weave.deployer.compose.data.data_guard import is_host_path
from weave.deployer.compose.data.storage import Disk
from weave.deployer.compose.files.dialect import format_model
from weave.deployer.compose.files.host_file import list_file_uses
from weave.deployer.compose.images.pins import canonicalize, parse_image
from weave.deployer.compose.planning.updates import Update
from weave.deployer.compose.project import Model
from weave.deployer.compose.release import LINK, Release, as_path, directory_of, is_path, parse_release
from weave.deployer.compose.scripts import LOG_LINES, load_script
from weave.deployer.compose.state import (
    Attributes,
    Container,
    HostState,
    Image,
    LedgerEntry,
    Record,
    checksum_copy,
    format_record,
    list_container_releases,
    parse_container,
    parse_record,
)
from weave.deployer.ssh import LONG_STEP_TIMEOUT_S, Host, Result
from weave.errors import EnvironmentFailure
from weave.model.containers.deployments import PROJECTS

MAX_PATHS_PER_COMMAND = 250
"""ssh passes a command as one argument, which Linux limits to 128 KiB."""

_VALIDATE = load_script("project") + 'DIRECTORY=$1; compose - config --hash "*"'
_PROBE = load_script("project") + load_script("probe") + 'probe "$@"'
_UNLOCK = 'cd "$1/.weave"; [ "$(cat lock)" != "$2" ] || rm -f lease'
_CHECK = "weave check --wait 1s --json"


def in_parallel[T](hosts: Iterable[str], function: Callable[[str], T]) -> dict[str, T]:
    """Call a function for each host."""
    names = list(hosts)
    if len(names) <= 1:
        return {name: function(name) for name in names}
    with ThreadPoolExecutor(len(names)) as pool:
        return dict(zip(names, pool.map(function, names), strict=True))


class ProjectHost:
    """The operations of `weave compose` on one host."""

    def __init__(self, ssh: Host, project_name: str) -> None:
        self.ssh = ssh
        self.data = Disk(ssh, self._perform, project_name)
        self.first_check: CheckReport | None = None
        """The result of the `weave check` that `read_state` has run."""
        self._name = project_name
        self._directory = ""
        self._owner = ""

    def read_state(self, desired: Release, *, runs_check: bool = False) -> HostState:
        """Read all that a plan needs with one command, including the images and the mounts of a release."""
        probes = sorted(set(_list_probes(desired)))
        arguments = (self._name, "1" * runs_check, *(f"{kind}:{source}" for kind, source in probes))
        sections = self._read_sections("read the project's state", load_script("read_state"), *arguments)
        try:
            state = _parse_state(self.ssh.name, sections, probes)
            self.first_check = json.loads(sections.get("check", "").strip() or "null")
        except (ValueError, LookupError, TypeError) as exc:
            raise EnvironmentFailure(
                f"{self.ssh.name}: cannot parse the project's state, or a file in its .weave/: {exc!r}"
            ) from exc
        self._directory = state.directory
        return replace(state, contents={**state.contents, **self._probe(_list_inner_probes(desired, state), state)})

    def list_containers(self, *, asks_router: bool = False) -> list[Container]:
        """Return the project's containers, except those of `docker compose run`. This also renews the lease."""
        step = "list the containers"
        sections = self._read_sections(step, load_script("list_containers"), self._name, self._owner, "1" * asks_router)
        releases = list_container_releases(self.ssh.parse_json(step, sections["data.json"] or "{}"))
        rows = self.ssh.parse_json(step, sections["containers"])
        readiness = self.ssh.parse_json(step, sections.get("readiness") or "{}")
        return [
            replace(
                container, release=releases.get(container.id, container.release), readiness=readiness.get(container.id)
            )
            for container in (parse_container(row, float(sections["now"])) for row in rows)
        ]

    def list_proxies(self) -> list[ProxyReport]:
        """Return the proxies of the whole network."""
        return list(self.ssh.read_json("list the proxies", "weave sites --json")["Proxies"])

    def read_firewall_rules(self) -> str:
        """Return the output of `iptables-save` and `nft list ruleset`."""
        return self.ssh.read("read the firewall rules", load_script("list_rules"))

    def read_contents(self, sources: Iterable[str], state: HostState) -> dict[str, str]:
        """Return what some volumes and paths contain now, as `HostState.contents` does."""
        return self._probe([("path" if is_path(source) else "volume", source) for source in sources], state)

    def _probe(self, probes: Iterable[tuple[str, str]], state: HostState) -> dict[str, str]:
        contents = {}
        for batch in batched(sorted(set(probes)), MAX_PATHS_PER_COMMAND, strict=False):
            arguments = (f"{kind}:{state.resolve(source)}" for kind, source in batch)
            sections = self._read_sections("read the mounts", _PROBE, self._name, *arguments)
            for (_, source), content in zip(batch, sections.values(), strict=True):
                contents[state.normalize(source)] = content.removesuffix("\n")
        return contents

    def validate(self, release: Release) -> dict[str, str]:
        """Let the host's Compose load a release, and return its configuration hash of each service."""
        step = "load the Compose file"
        result = self.ssh.run(step, _VALIDATE, self._name, self._directory, stdin=format_model(release.model).encode())
        return dict(line.partition(" ")[::2] for line in self.ssh.require_success(step, result).stdout.splitlines())

    def show_logs(self, container: Container) -> None:
        """Print the last lines of a container's log."""
        result = self.ssh.run("read a log", f'docker logs --tail {LOG_LINES} "$1" 2>&1', container.id)
        self.ssh.say("\n".join(f"{container.name} | {line}" for line in result.stdout.splitlines()))

    def lock(self, owner: str, state: HostState) -> bool:
        """Take the lock, unless another deployment has it, or has changed the record since `state`."""
        self._owner = owner
        return bool(
            self.ssh.read("take the lock", load_script("lock"), self._name, self._directory, owner, state.fingerprint)
        )

    def unlock(self) -> None:
        """Release the lock. A step that still runs keeps it until its end."""
        self.ssh.read("release the lock", _UNLOCK, self._directory, self._owner)

    def upload(self, number: int, archive: bytes) -> None:
        """Store a release and its new copies."""
        self.run_step(f"upload release {number}", load_script("upload"), str(number), stdin=archive)

    def protect(self) -> None:
        """Close the parent of the project's directory to the host's other users."""
        self.run_step(f"close {PROJECTS}", load_script("protect"))

    def prune(self, numbers: Iterable[int], digests: Iterable[str]) -> None:
        """Delete all releases and copies except these."""
        kept = [*(f"releases/{number}" for number in numbers), *(f"files/{digest}" for digest in digests)]
        self.run_step("delete old releases", load_script("prune"), *kept)

    def create_network(self, arguments: Sequence[str]) -> None:
        """Run `docker network create`, unless the network exists by now."""
        self.run_step(f"create the network {arguments[-1]}", load_script("create_network"), arguments[-1], *arguments)

    def delete_volumes(self, names: Sequence[str]) -> None:
        """Delete some volumes, with their data."""
        if names:
            self.run_step(f"delete {', '.join(names)}", 'docker volume rm -- "$@"', *names)

    def start(  # the parts of one step, which must not be interrupted
        self,
        number: int,
        services: Collection[str],
        *,
        recreated: Collection[str],
        has_new_network: bool = False,
        jobs: Collection[str] = (),
        removed: Mapping[str, Model] = frozendict(),
        files: Sequence[tuple[str, str, str]] = (),
    ) -> None:
        """Remove some services, write files, start the services of a release, and wait for the jobs among them.

        Only the `recreated` services lose their containers. Each file has a path, the digest of its new content, and
        the SHA-256 that it must still have.
        """
        while len(files) > MAX_PATHS_PER_COMMAND:
            self.start(number, (), recreated=(), files=files[:MAX_PATHS_PER_COMMAND])
            files = files[MAX_PATHS_PER_COMMAND:]
        groups = ([name for name in services if name not in recreated], recreated, removed, jobs)
        arguments = (str(number), *map(" ".join, groups), "1" * has_new_network, *(*file for file in files))
        self._perform(
            f"start {', '.join(services)}" if services else "prepare an update",
            load_script("start"),
            *arguments,
            stdin=_format_hooks(removed),
        )

    def replace(self, number: int, service: str, scale: int, update: Update) -> None:
        """Replace the containers of a service with those of a release, one at a time."""
        options = (str(scale), update.method, str(update.monitor_s or ""), " ".join(update.list_router_options()))
        containers = (" ".join(update.surplus), " ".join(update.outdated))
        self._perform(f"replace {service}", load_script("replace"), str(number), service, *options, *containers)

    def inherit_ips(self, service: str, ips: Mapping[str, Sequence[str]], *, waits: bool) -> None:
        """Let containers claim IPs, by container ID. With `waits`, fail unless the other host releases the IPs."""
        step = f"give {service} its IPs"
        pairs = (argument for container_id, own in ips.items() for argument in (container_id, " ".join(own)))
        self.ssh.say(self.run_step(step, load_script("hand_over"), "" if waits else "--detach", *pairs))

    def release_holds(self, container_ids: Collection[str]) -> None:
        """Stop holding the SYNs to some containers, and release the IPs of those that have stopped."""
        self.run_step("end the hold", 'for id; do weave replace --release --old "$id"; done', *container_ids)

    def remove(self, services: Mapping[str, Model], drained: Collection[str], *, removes_networks: bool) -> None:
        """Drain some containers, and remove some services. The definitions supply the hooks and the order."""
        arguments = ("1" * removes_networks, " ".join(drained), *services)
        self._perform(f"stop {', '.join(services)}", load_script("remove"), *arguments, stdin=_format_hooks(services))

    def stop(self, services: Mapping[str, Model], held: Collection[str]) -> None:
        """Stop some services, and keep their containers. The new connections of the `held` containers wait."""
        self._perform(
            f"stop {', '.join(services)}", load_script("stop"), " ".join(held), *services, stdin=_format_hooks(services)
        )

    def restart(self, services: Collection[str], container_ids: Collection[str]) -> None:
        """Start the stopped containers of some services."""
        self._perform(f"start {', '.join(services)} again", 'docker start "$@"', *container_ids)

    def write_record(self, record: Record, linked: int | None) -> None:
        """Replace the record, and link the release that the router and `--host` use."""
        text = json.dumps(format_record(record))
        self.run_step("write the record", load_script("write_record"), str(linked), stdin=text.encode())

    def check(self) -> CheckReport:
        """Run `weave check` once, after gossip has spread the new containers."""
        step = "run weave check"
        result = self.ssh.run(step, _CHECK, timeout_s=LONG_STEP_TIMEOUT_S)
        if not result.stdout:  # with a report, the status may be due to another project
            self.ssh.require_success(step, result)
        report: CheckReport = self.ssh.parse_json(step, result.stdout)
        return report

    def show_findings(self, findings: Sequence[FindingReport]) -> None:
        """Print findings with the quotes of their failing containers. A host with 4.0.0 has no quotes."""
        if any(map(list_failing_containers, findings)):
            result = self.ssh.run("quote the containers", "weave check --quote", stdin=json.dumps(findings).encode())
            if not result.status:
                self.ssh.say(result.stdout)
                return
        self.ssh.say("\n".join(map(format_finding, findings)))

    def run_step(self, step: str, script: str, *arguments: str, stdin: bytes = b"") -> str:
        """Run a step in `.weave/` that must succeed, and return its output with its errors."""
        return self.ssh.require_success(step, self._run_step(step, script, *arguments, stdin=stdin)).stdout

    def pipe(self, step: str, script: str, *arguments: str, stdin: Iterable[bytes] = ()) -> Generator[bytes]:
        """Run a step whose input or output is a stream, as `Host.pipe` does. It keeps the lock, but ends with ssh."""
        script = f'cd -P "$1/.weave"; [ -O . ]; shift; {load_script("step")}{script}'
        return self.ssh.pipe(step, script, self._directory, self._name, self._owner, *arguments, stdin=stdin)

    def _read_sections(self, step: str, script: str, *arguments: str) -> dict[str, str]:
        """Return a script's output by section. It has the containers' variables, so a failure does not print it."""
        result = self.ssh.run(step, script, *arguments)
        self.ssh.require_success(step, replace(result, stdout=""))
        return dict(section.partition("\n")[::2] for section in result.stdout.split("\0")[1:])

    def _perform(self, step: str, script: str, *arguments: str, stdin: bytes = b"") -> None:
        self.ssh.require_success(step, self._run_step(step, script, *arguments, stdin=stdin, is_announced=True))

    def _run_step(
        self, step: str, script: str, *arguments: str, stdin: bytes = b"", is_announced: bool = False
    ) -> Result:
        argv = (self._directory, str(len(stdin)), load_script("step") + script, self._name, self._owner, *arguments)
        if is_announced:
            return self.ssh.attempt(step, load_script("detach"), *argv, stdin=stdin)
        return self.ssh.run(step, load_script("detach"), *argv, stdin=stdin, timeout_s=LONG_STEP_TIMEOUT_S)


def _format_hooks(services: Mapping[str, Model]) -> bytes:
    """Return a Compose file with only what `docker compose stop` needs."""
    reduced = {}
    for name, service in services.items():
        hooks = {"pre_stop": service["pre_stop"]} if "pre_stop" in service else {}
        dependencies = [other for other in service.get("depends_on", ()) if other in services]
        reduced[name] = {"image": "none", "depends_on": dependencies, **hooks}
    return format_model({"services": reduced}).encode()


def _list_probes(release: Release) -> Iterator[tuple[str, str]]:
    files = {as_path(source) for facts in release.facts.values() for source in facts["files"]}
    sources = {as_path(use.source) for use in list_file_uses(release.model, release.services)}
    for name in release.services:
        yield "image", release.image_of(name)
        sources.update(mount.source for mount in release.mounts_of(name).values() if mount.source)
    for source in sources:
        if is_path(source):
            yield "file" if source in files else "path", source
        else:
            yield "volume", source


def _list_inner_probes(desired: Release, state: HostState) -> Iterator[tuple[str, str]]:
    """Yield the operator's files, also the former ones, in each directory that stays the host's path."""
    for release in (state.current, state.get_release(state.pending), desired):
        for facts in release.facts.values():
            for source, file in facts["files"].items():
                if (directory := directory_of(source, file)) and is_host_path(directory, state):
                    yield "link" if file["sha256"].startswith(LINK) else "file", source


def _parse_state(host: str, sections: Mapping[str, str], probes: Sequence[tuple[str, str]]) -> HostState:
    def load(name: str, default: str = "{}") -> Any:
        return json.loads(sections.get(name, default))

    directory, digests = sections["directory"].rstrip("/"), sections.get("digests", "").split()
    now = float(sections["now"])
    report, readiness = load("report"), json.loads(sections.get("readiness") or "{}")
    if "Replacements" not in report:
        raise EnvironmentFailure(
            f"{host}: the router (weave {report['Version']}) does not manage Docker's containers; "
            "start it with Docker, or upgrade it with `weave provision`"
        )
    state = HostState(
        report=report,
        directory=directory,
        home=sections["home"],
        containers=[
            replace(parse_container(row, now), readiness=readiness.get(row["Id"])) for row in load("containers")
        ],
        last_started=[parse_container(row, now) for row in json.loads(sections.get("started.json") or "[]")],
        releases=_parse_releases(sections),
        digests=frozenset(digests),
        checksums=_parse_checksums(sections.get("checksums", ""), digests),
        networks={network["Name"]: network for network in load("networks")},
        volumes=frozenset(sections["volumes"].split()),
        volume_definitions={row["Name"]: row for row in json.loads(sections["own volumes"].strip() or "[]")},
        is_exposed=posixpath.dirname(directory) == PROJECTS and not sections["mode"].strip().endswith("0"),
        platform=sections["platform"].strip(),
        ledger=[
            LedgerEntry(image_id, reference, is_pin=origin != "fetched", is_brought=origin != "pinned")
            for image_id, reference, origin, *_ in map(str.split, sections.get("ledger", "").splitlines())
        ],
        docker_api=tuple(map(int, sections["api"].split("."))),
        was_deployed="digests" in sections,
        lock_owner=sections.get("lock", ""),
        fingerprint=sections["fingerprint"].strip(),
    )
    state = replace(state, lock_owner=state.lock_owner or _find_running_replacement(state))
    images: dict[str, Image] = {}
    for image in map(parse_image, json.loads(sections["images"].strip() or "[]")):
        images |= dict.fromkeys((image.id, *image.references), image)
    contents = {}
    for position, (kind, source) in enumerate(probes):
        result = sections[f"probe {position}"].strip()
        if kind != "image":
            contents[state.normalize(source)] = result
        elif rows := json.loads(result or "[]"):
            image = parse_image(rows[0])
            images |= dict.fromkeys((source, canonicalize(source), *image.references), image)
    record = parse_record(load("data.json"), host, state)
    releases = {number: release for number, release in state.releases.items() if number in record.history}
    state = replace(state, record=record, releases=releases, images=images, contents=contents)
    return replace(state, attributes={**record.attributes, **_parse_attributes(sections, state.current)})


def _parse_releases(sections: Mapping[str, str]) -> dict[int, Release]:
    """Return the stored releases. An upload of weave 4.0.0 that a power cut has emptied counts as absent."""
    releases = {}
    for name, text in sections.items():
        if match := re.fullmatch(r"releases/(\d+)/compose\.json", name):
            with suppress(json.JSONDecodeError):
                manifest = json.loads(sections.get(f"releases/{match[1]}/manifest.json", "{}"))
                releases[int(match[1])] = parse_release(json.loads(text), manifest)
    return releases


def _parse_checksums(listing: str, digests: Iterable[str]) -> dict[str, str]:
    files = defaultdict(list)
    for sha256, digest in re.findall(r"^\\?([0-9a-f]{64})  files/([0-9a-f]+)", listing, re.MULTILINE):
        files[digest].append(sha256)
    return {digest: checksum_copy(files[digest]) for digest in digests}


def _find_running_replacement(state: HostState) -> str:
    """Describe a replacement that has outlasted its deployment, and so still locks the project."""
    running = [row for row in state.report["Replacements"] if row["Phase"] != Phase.ENDED]
    ids = {container_id for row in running for container_id in (row["Old"], row["New"])}
    return next((f"the replacement of {row.name}" for row in state.containers if row.id in ids), "")


def _parse_attributes(sections: Mapping[str, str], release: Release) -> dict[str, Attributes]:
    checksums = {}
    for line in sections.get("checksums", "").split("\n"):
        checksum, _, path = line.partition("  ")
        checksums[path.replace("\\\\", "\\") if line.startswith("\\") else path] = checksum.removeprefix("\\")
    slots = defaultdict(list)
    for slot, digest in release.list_copies().items():
        slots[digest].append(slot)
    entries = re.findall(r"^(\d+) (\d+) (\d+) files/([0-9a-f]+)(.*)$", sections.get("owners", ""), re.MULTILINE)
    return {
        slot + name: Attributes(checksums.get(f"files/{digest}{name}", ""), int(uid), int(gid), int(mode, 8) & 0o777)
        for uid, gid, mode, digest, name in entries
        for slot in slots[digest]
    }
