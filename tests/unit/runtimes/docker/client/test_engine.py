"""The client of Docker's API: every path has a version, the one that the daemon names."""

from pathlib import Path

import trio

from weave.runtimes.docker.client.engine import DockerApiClient


class Daemon:
    """A Docker daemon that has one version of the API."""

    def __init__(self, version: str) -> None:
        self.version = version
        self.requested: list[str] = []

    async def serve(self, stream: trio.SocketStream) -> None:
        path = (await stream.receive_some()).split()[1].decode()
        self.requested.append(path)
        is_known = path == "/_ping" or path.startswith(f"/v{self.version}/")
        body = b'{"Id": "n1"}' if is_known else b'{"message": "client version is too old"}'
        await stream.send_all(
            b"HTTP/1.1 %s\r\nApi-Version: %s\r\nContent-Length: %d\r\n\r\n%s"
            % (b"200 OK" if is_known else b"400 Bad Request", self.version.encode(), len(body), body)
        )


async def test_paths_have_the_version_of_the_daemon_also_after_its_upgrade(tmp_path: Path) -> None:
    daemon = Daemon("1.41")
    listener = trio.socket.socket(trio.socket.AF_UNIX)
    await listener.bind(str(tmp_path / "docker.sock"))
    listener.listen()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, daemon.serve, [trio.SocketListener(listener)])
        engine = DockerApiClient(tmp_path / "docker.sock")
        assert await engine.call("GET", "networks", "n1") == {"Id": "n1"}
        daemon.version = "1.52"
        assert await engine.call("GET", "networks", "n1") == {"Id": "n1"}
        nursery.cancel_scope.cancel()
    assert daemon.requested == ["/_ping", "/v1.41/networks/n1", "/v1.41/networks/n1", "/_ping", "/v1.52/networks/n1"]
