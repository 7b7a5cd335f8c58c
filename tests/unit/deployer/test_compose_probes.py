"""What a host reports of its volumes, with the real Docker client and a stand-in for the daemon."""

import json
import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from tests.unit.deployer.conftest import write
from weave.deployer.compose.scripts import load_script

pytestmark = [pytest.mark.slow, pytest.mark.needs("docker")]


def test_a_volume_is_empty_only_if_its_files_are_in_sight(tmp_path: Path) -> None:
    (empty := tmp_path / "empty").mkdir()
    filled = write(tmp_path / "filled/rows", "").parent
    volumes = {
        "plain": ({}, "empty"),
        "used": ({"Mountpoint": str(filled)}, "filled"),
        "bound": ({"Options": {"type": "none", "o": "rw,bind", "device": str(filled)}}, "filled"),
        "unmounted": ({"Options": {"o": "bind", "device": str(empty)}, "Mountpoint": str(filled)}, "empty"),
        "nfs": ({"Options": {"type": "nfs", "o": "addr=nas", "device": ":/export"}}, "filled"),
        "disk": ({"Options": {"type": "ext4", "device": "/dev/sdb1"}}, "filled"),
        "plugin": ({"Driver": "rclone"}, "filled"),
    }

    class Daemon(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            keys, _ = volumes.get(self.path.rpartition("/")[2], (None, ""))
            self.send_response(404 if keys is None else 200)
            self.end_headers()
            self.wfile.write(json.dumps({"Driver": "local", "Mountpoint": str(empty), **(keys or {})}).encode())

    script = f'section() {{ :; }}; {load_script("probe")} probe "$@"'
    argv = ["sh", "-ec", script, "sh", *(f"volume:{name}" for name in (*volumes, "absent"))]
    with HTTPServer(("127.0.0.1", 0), Daemon) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            environment = {"PATH": os.environ["PATH"], "DOCKER_HOST": f"tcp://127.0.0.1:{server.server_port}"}
            output = subprocess.check_output(argv, env=environment, text=True)
        finally:
            server.shutdown()
    assert output.split() == [*(content for _, content in volumes.values()), "missing"]
