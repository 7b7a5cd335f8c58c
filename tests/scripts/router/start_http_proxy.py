"""Start the HTTP proxy, and print its root directory and status. Argument: the proxy's directory.

The steering rules are left out, because recent kernels forbid them in a user namespace.
"""

import os
import pathlib
import subprocess
import sys

import trio

from weave.lab.probes import wait_for
from weave.npc.http.namespace import start_proxy
from weave.npc.http.proxy import HttpProxy

subprocess.run(["ip", "link", "add", "weave", "type", "bridge"], check=True)
proxy = HttpProxy(pathlib.Path(sys.argv[1]), "weave", print, print)
proxy._write_config_and_maps()
pid = trio.run(start_proxy, "weave", "02:00:00:00:01:01", 1500, "02:00:00:00:01:02", proxy.directory).pid
wait_for(lambda: trio.run(proxy._runtime_client.read_pid), bool, "haproxy does not start", 60)
print(os.listdir(f"/proc/{pid}/root"), pathlib.Path(f"/proc/{pid}/status").read_text())
