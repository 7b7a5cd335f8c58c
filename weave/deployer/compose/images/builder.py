"""Let the operator's Compose build images, with the operator's Docker or with that of a host."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from io import BufferedReader
from typing import IO

import click

from weave.deployer.compose.files.source import Source
from weave.deployer.compose.images.archive import Archive, explain_missing_layers
from weave.deployer.compose.images.pins import canonicalize, parse_image
from weave.deployer.compose.images.resolver import ImageRequest
from weave.deployer.compose.project import Project, add_dependencies
from weave.deployer.compose.state import PLATFORM, Image
from weave.deployer.ssh import CHUNK_BYTES, LONG_STEP_TIMEOUT_S, Host
from weave.errors import EnvironmentFailure, LocalError
from weave.system.progress import show_progress

MAX_CONNECTIONS = 32
"""The limit on Compose's concurrent connections to a host's Docker. One build needs about ten in all."""
CLOSE_TIMEOUT_S = 5.0
"""How long a host's Docker may keep a connection that Compose has closed."""
_ON_HOSTS = "`build: host` in x-weave builds on the hosts"


def select_builders(project: Project, selected: Collection[str]) -> dict[str, str]:
    """Return the service that builds each image of some services, or of all, with dependencies first."""
    listed = [name for name in project.services if project.hosts_of(name)]
    edges = {name: project.services[name].get("depends_on", {}) for name in listed}
    scope = add_dependencies(selected, edges)
    used = {canonicalize(project.image_of(name)) for name in listed if not scope or name in scope}
    builders = [name for name in project.services if "build" in project.services[name]]
    builders.sort(key=lambda name: len(add_dependencies([name], edges)))
    images = {canonicalize(project.image_of(name)): name for name in builders}
    for name in listed:
        _require_pulled_hook_images(project, name, images)
    return {image: name for image, name in images.items() if image in used}


def _require_pulled_hook_images(project: Project, service: str, builders: Mapping[str, str]) -> None:
    """A host has a built image only under its pin, and a hook gets only the pin of its own service."""
    own = project.image_of(service)
    for hook in project.services[service].get("pre_start", ()):
        if hook.get("image", own) != own and (builder := builders.get(canonicalize(hook["image"]))):
            raise LocalError(
                f"a pre_start hook of {service} names the image that {builder} builds, which weave cannot give to a "
                f"hook; remove the hook's `image`, or run {builder} as a job on which {service} depends"
            )


class Builder:
    """Builds and saves images. `services` is from `select_builders`."""

    def __init__(self, source: Source, project: Project, services: Mapping[str, str]) -> None:
        self._source = source
        self._project = project
        self._services = services
        self._files = ExitStack()
        self._archives: dict[str, Archive] = {}
        self._saving = threading.Lock()

    def prepare(self, hosts: Collection[Host], *, pulls: bool) -> ImageRequest:
        """Build the images of these hosts, unless the hosts build them."""
        if self._project.builds_on_hosts or not self._services:
            return ImageRequest(pulls, built_on_hosts=list(self._services))
        return ImageRequest(pulls, built=self._build_locally(hosts))

    def build_on_host(self, host: Host, name: str) -> None:
        """Build an image with a host's Docker. BuildKit sends only the files that have changed."""
        with _forward_docker(host) as path:
            environment = {key: value for key, value in os.environ.items() if not key.startswith("DOCKER_TLS")}
            environment |= {"DOCKER_HOST": f"unix://{path}", "DOCKER_CONTEXT": "", "BUILDX_BUILDER": "default"}
            service = self._services[name]
            platform = self._project.services[service].get("platform") or _read_platform(host)
            if not self._build([service], platform, environment, "--progress=plain"):  # hosts build concurrently
                raise EnvironmentFailure(f"{host.name}: cannot build {name}, see above")

    def save(self, name: str, image: Image) -> Archive:
        """Return the archive of a local image, which all hosts share."""
        with self._saving:
            if image.id not in self._archives:
                directory = os.environ.get("TMPDIR", "/var/tmp")  # noqa: S108  # /tmp is often in memory
                file = self._files.enter_context(tempfile.TemporaryFile(dir=directory))  # noqa: SIM115
                self._read_docker("save", image.id, stdout=file)
                self._archives[image.id] = Archive(name, file, len(image.layers))
            return self._archives[image.id]

    def close(self) -> None:
        """Delete the archives."""
        self._files.close()

    def _build_locally(self, hosts: Collection[Host]) -> dict[tuple[str, str], Image]:
        """Build each image for the platforms of its hosts, and return the images by name and platform."""
        try:
            own_platform = self._read_docker("version", "--format={{.Server.Os}}/{{.Server.Arch}}").decode().strip()
        except EnvironmentFailure as exc:
            raise EnvironmentFailure(
                f"building {', '.join(self._services.values())} needs a Docker daemon on this machine; --no-build "
                f"deploys each service's `image` instead, and {_ON_HOSTS}. {exc}"
            ) from exc
        names_by_platform = self._group_by_platform(hosts)
        built = {}
        for platform, names in names_by_platform.items():
            click.echo(f"build {', '.join(names)} for {platform}")
            originals = {name: self._find_original(name) for name in names}
            services = dict.fromkeys(originals.values())
            with show_progress(f"build {', '.join(services)}", on_terminal=False):
                has_built = self._build(list(services), platform, os.environ)
            if not has_built:
                is_foreign = own_platform.rpartition("/")[2] not in _list_architectures(platform)
                advice = f". This machine is {own_platform}; {_ON_HOSTS}" if is_foreign else ""
                raise EnvironmentFailure(
                    f"cannot build {', '.join(services)} for {platform}, see above. Nothing was changed{advice}"
                )
            for name, service in originals.items():
                original = canonicalize(self._project.image_of(service))
                built[name, platform] = self._inspect(original, platform)
                if original != name:
                    self._read_docker("tag", "--", original, name)
                if len(names_by_platform) > 1:  # the containerd store may delete the image at the next build
                    self.save(name, built[name, platform])
        return built

    def _find_original(self, name: str) -> str:
        """Return the first service with the same `build` as an image. Compose would label each service's image."""
        services = self._project.services
        own = services[self._services[name]]
        return min(
            other
            for other in services
            if all(services[other].get(key) == own.get(key) for key in ("build", "platform"))
        )

    def _group_by_platform(self, hosts: Collection[Host]) -> dict[str, list[str]]:
        with ThreadPoolExecutor() as pool:
            platforms = dict(zip((host.name for host in hosts), pool.map(_read_platform, hosts), strict=True))
        needed = {
            (self._project.services[service].get("platform") or platform, canonicalize(self._project.image_of(service)))
            for host, platform in platforms.items()
            for service in self._project.placement[host]
        }
        groups = {
            platform: [name for name in self._services if (platform, name) in needed] for platform, _ in sorted(needed)
        }
        return {platform: names for platform, names in groups.items() if names}

    def _build(self, services: Sequence[str], platform: str, environment: Mapping[str, str], *options: str) -> bool:
        """Build for one platform, whatever `build.platforms` lists. Compose's progress goes to standard error."""
        definition = f"{{platform: {json.dumps(platform)}, build: {{platforms: !override [{json.dumps(platform)}]}}}}"
        override = "services:\n" + "".join(f"  {json.dumps(service)}: {definition}\n" for service in services)
        argv = [*self._source.command, *options, "--file=-", "build", "--", *services]
        build = subprocess.run(  # a build has no deadline: the operator sees its progress
            argv, input=override.encode(), stdout=sys.stderr, cwd=self._source.directory, env=environment, check=False
        )
        return not build.returncode

    def _inspect(self, name: str, platform: str) -> Image:
        (row,) = json.loads(self._read_docker("image", "inspect", "--", name))
        image = parse_image(row)
        if not image.layers:
            raise explain_missing_layers(name)
        if "/" in platform and row["Architecture"] not in _list_architectures(platform):
            raise EnvironmentFailure(f"Compose has built {name} for {row['Architecture']}, not {platform}; {_ON_HOSTS}")
        return image

    def _read_docker(self, *arguments: str, stdout: IO[bytes] | int = subprocess.PIPE) -> bytes:
        try:
            done = subprocess.run(
                ["docker", *arguments], stdout=stdout, stderr=subprocess.PIPE, timeout=LONG_STEP_TIMEOUT_S, check=False
            )
        except subprocess.TimeoutExpired as exc:
            raise EnvironmentFailure(f"`docker {arguments[0]}` does not finish on this machine") from exc
        if done.returncode:
            raise EnvironmentFailure(f"`docker {arguments[0]}` fails: {done.stderr.decode(errors='replace').strip()}")
        return done.stdout


def _list_architectures(platform: str) -> list[str]:
    architecture = platform.partition("/")[2].partition("/")[0]
    return [architecture, {"x86_64": "amd64", "aarch64": "arm64"}.get(architecture, architecture)]


def _read_platform(host: Host) -> str:
    return host.read("read Docker's platform", PLATFORM).strip()


@contextmanager
def _forward_docker(host: Host) -> Iterator[str]:
    """Yield the path of a private socket, whose connections reach a host's Docker through ssh."""
    with (
        tempfile.TemporaryDirectory(prefix="weave-", dir="/tmp") as directory,  # a socket's path is short
        socket.create_server(f"{directory}/docker", family=socket.AF_UNIX) as listener,
        ThreadPoolExecutor(1 + 2 * MAX_CONNECTIONS) as pool,
    ):

        def accept() -> None:
            with suppress(OSError):  # the listener was shut down
                while True:
                    pool.submit(_relay, host, listener.accept()[0], pool)

        pool.submit(accept)
        try:
            yield f"{directory}/docker"
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def _relay(host: Host, connection: socket.socket, pool: ThreadPoolExecutor) -> None:
    """Relay one connection until either end closes it. Compose reports a failure."""

    def copy_responses(responses: BufferedReader) -> None:
        with suppress(OSError):
            while chunk := responses.read1(CHUNK_BYTES):
                connection.sendall(chunk)
            connection.shutdown(socket.SHUT_RDWR)

    with connection, suppress(OSError), host.stream("exec docker system dial-stdio") as ssh:
        assert ssh.stdin is not None
        assert isinstance(ssh.stdout, BufferedReader)
        responses = pool.submit(copy_responses, ssh.stdout)
        while chunk := connection.recv(CHUNK_BYTES):
            ssh.stdin.write(chunk)
            ssh.stdin.flush()
        ssh.stdin.close()
        responses.result(CLOSE_TIMEOUT_S)
