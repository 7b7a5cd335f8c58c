"""Debian's image registry on a lab host, with a login. Each image is busybox with a file `/version`."""

import base64
import io
import json
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.lab.busybox import rootfs
from tests.lab.dockerd import READY_S, Dockerd
from tests.lab.releases import release
from weave.lab import probes

PORT = 5000
USER, PASSWORD = "anna", "a-secret"
_BCRYPT_HASH = "$2b$04$abcdefghijklmnopqrstuua67ZKssrYnT..viYuVu0HUH0jRPBFHe"


class ImageRegistry:
    """Publishes images through a Docker daemon, with a login that no other client shares."""

    def __init__(self, docker: Dockerd, address: str, directory: Path) -> None:
        self.name = f"{address}:{PORT}"
        self._docker = docker
        self._directory = directory
        self._images: dict[str, str] = {}
        login = {"auth": base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()}
        (directory / "config.json").write_text(json.dumps({"auths": {self.name: login}}))

    def publish(self, reference: str, version: str) -> None:
        """Point a tag to a version."""
        if version not in self._images:
            self._images[version] = self._import(version)
        self._docker.run("tag", self._images[version], reference)
        self._docker.run(f"--config={self._directory}", "push", reference)

    def _import(self, version: str) -> str:
        path, header = self._directory / "image.tar", tarfile.TarInfo("version")
        path.write_bytes(rootfs())
        header.size = len(version)
        with tarfile.open(path, "a") as archive:
            archive.addfile(header, io.BytesIO(version.encode()))
        self._docker.run("import", "--change=ENV PATH=/bin", str(path), f"published:{version}")
        return f"published:{version}"


@contextmanager
def image_registry(docker: Dockerd, address: str) -> Iterator[ImageRegistry]:
    """Serve at an address of a daemon's host."""
    program = release("trixie+registry", "make test-docker").root / "usr/bin/docker-registry"
    with TemporaryDirectory(prefix="registry") as directory:
        configuration = {
            "version": 0.1,
            "log": {"accesslog": {"disabled": True}},
            "storage": {"inmemory": {}},
            "http": {"addr": f"{address}:{PORT}"},
            "auth": {"htpasswd": {"realm": "lab", "path": f"{directory}/htpasswd"}},
        }
        Path(directory, "htpasswd").write_text(f"{USER}:{_BCRYPT_HASH}\n")
        Path(directory, "registry.yaml").write_text(json.dumps(configuration))
        argv = [*docker.inside(), program, "serve", f"{directory}/registry.yaml"]
        log = Path(directory, "log")
        with log.open("w") as output, subprocess.Popen(argv, stdout=output, stderr=output) as server:
            try:
                probes.wait_for(log.read_text, lambda text: "listening on" in text, "no registry", READY_S)
                yield ImageRegistry(docker, address, Path(directory))
            finally:
                server.terminate()
