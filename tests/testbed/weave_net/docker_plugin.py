"""Imitate Weave Net's Docker plugin `weavemesh`: its pool id, its addresses and its veths."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import UnixStreamServer
from threading import Thread
from typing import Any

SUBNET = "10.32.0.0/12"
CONSTANT_RESPONSES = {
    "Plugin.Activate": {"Implements": ["NetworkDriver", "IpamDriver"]},
    "NetworkDriver.GetCapabilities": {"Scope": "local"},
    "IpamDriver.GetDefaultAddressSpaces": {
        "LocalDefaultAddressSpace": "weavelocal",
        "GlobalDefaultAddressSpace": "weaveglobal",
    },
    "IpamDriver.RequestPool": {
        "PoolID": f"weave-{SUBNET}-{SUBNET}",
        "Pool": SUBNET,
        "Data": {"com.docker.network.gateway": SUBNET},
    },
}


@contextmanager
def docker_plugin(directory: Path, cidr: str, run_on_host: Callable[..., object]) -> Iterator[None]:
    """Serve the plugin in Docker's plugin directory, and give a container the address `cidr`."""

    def respond(method: str, request: Any) -> object:
        if method == "IpamDriver.RequestAddress":
            return {"Address": cidr}
        if method == "NetworkDriver.Join":
            local, guest = (f"vethw{end}{request['EndpointID'][:9]}" for end in "lg")
            run_on_host("ip", "link", "add", local, "master", "weave", "up", "type", "veth", "peer", "name", guest)
            return {"InterfaceName": {"SrcName": guest, "DstPrefix": "ethwe"}}
        return CONSTANT_RESPONSES.get(method, {})

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(json.dumps(respond(self.path[1:], request)).encode())

    path = directory / "weavemesh.sock"
    with UnixStreamServer(str(path), Handler) as server:
        Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield
        finally:
            server.shutdown()
            path.unlink()
