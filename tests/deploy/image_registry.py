"""A read-only image registry on a lab host. Each image is busybox with a file `/version`."""

import gzip
import hashlib
import io
import json
import socket
import tarfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

from tests.lab.busybox import rootfs
from weave.lab import kernel
from weave.net.host.namespace import namespace, run_in_netns

PORT = 5000
_MEDIA = "application/vnd.oci.image"


def _digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


class ImageRegistry(ThreadingTCPServer):
    """Serves the same tags in every repository."""

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, address: str, architecture: str) -> None:
        super().__init__((address, PORT), _Handler)
        self.objects: dict[str, tuple[str, bytes]] = {"": ("application/json", b"{}")}
        self._architecture = architecture

    def publish(self, tag: str, version: str) -> None:
        """Point a tag to a version."""
        top, header = io.BytesIO(), tarfile.TarInfo("version")
        header.size = len(version)
        with tarfile.open(fileobj=top, mode="w") as archive:
            archive.addfile(header, io.BytesIO(version.encode()))
        layers = [rootfs(), top.getvalue()]
        config = {
            "architecture": self._architecture,
            "os": "linux",
            "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "1d"], "ExposedPorts": {"80/tcp": {}}},
            "rootfs": {"type": "layers", "diff_ids": list(map(_digest, layers))},
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": f"{_MEDIA}.manifest.v1+json",
            "config": self._add("config.v1+json", json.dumps(config).encode()),
            "layers": [self._add("layer.v1.tar+gzip", gzip.compress(layer, 1, mtime=0)) for layer in layers],
        }
        self.objects[tag] = self.objects[str(self._add("manifest.v1+json", json.dumps(manifest).encode())["digest"])]

    def _add(self, kind: str, content: bytes) -> dict[str, object]:
        self.objects[_digest(content)] = (f"{_MEDIA}.{kind}", content)
        return {"mediaType": f"{_MEDIA}.{kind}", "digest": _digest(content), "size": len(content)}


class _Handler(BaseHTTPRequestHandler):
    server: ImageRegistry

    def handle(self) -> None:
        """Refuse TLS at once, which Docker tries first."""
        if self.connection.recv(1, socket.MSG_PEEK).isalpha():
            super().handle()
        else:
            self.connection.recv(1 << 16)
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")

    def do_GET(self) -> None:
        media_type, content = self.server.objects.get(self.path.rpartition("/")[2], ("text/plain", b""))
        self.send_response(HTTPStatus.OK if content else HTTPStatus.NOT_FOUND)
        self.send_header("Content-Type", media_type)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Docker-Content-Digest", _digest(content))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(content)

    def do_HEAD(self) -> None:
        self.do_GET()

    def log_message(self, *_arguments: object) -> None:
        """Log nothing."""


@contextmanager
def image_registry(netns: str, address: str, architecture: str) -> Iterator[ImageRegistry]:
    """Serve at an address of a network namespace."""
    with namespace(kernel.NETNS_DIR / netns) as descriptor:
        registry = run_in_netns(descriptor, lambda: ImageRegistry(address, architecture))
    thread = threading.Thread(target=registry.serve_forever)
    thread.start()
    with registry:
        try:
            yield registry
        finally:
            registry.shutdown()
            thread.join()
