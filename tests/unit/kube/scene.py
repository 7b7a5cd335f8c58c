"""The agent between an API server and a router in this process."""

import json
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import trio

from tests.unit.api.fake import ME, YOU, FakeControl
from tests.unit.kube.cluster import FakeCluster
from tests.unit.kube.server import AUTHORITY, serving
from weave.kube.client import open_client
from weave.kube.config import ApiConfig
from weave.kube.node.agent import Agent
from weave.kube.node.options import parse_options
from weave.kube.node.record.join import SavedMembership
from weave.kube.node.record.membership import add_member, create_record, encode_record, finalize_ipam_seed
from weave.kube.node.record.state_file import save_membership
from weave.router.http_servers import serve

RANGE = "10.32.0.0/12"


class FakeRouter(FakeControl):
    """Reports the targets that it was given."""

    def report(self):
        self.the_report["Router"]["Targets"] = sorted(self.targets)
        return self.the_report


class Scene:
    def __init__(self, path):
        self.path = path
        self.cluster, self.control = FakeCluster(), FakeRouter()
        self.cluster.add_node("n1", "192.0.2.1")
        self.cluster.add_node("n2", "192.0.2.2")
        record = create_record("b", RANGE)
        for peer, node in ((ME, "n1"), (YOU, "n2")):
            record = add_member(record, peer, node)
        self.record = finalize_ipam_seed(record, {"n1", "n2"})
        self.cluster.config_map = {
            "metadata": {"name": "weave-net", "resourceVersion": "1"},
            "data": {"cluster": encode_record(self.record)},
        }
        self.ready, self.conflist = path / "agent-ready", path / "net.d" / "10-weave.conflist"
        (path / "weave-net").write_bytes(b"\x7fELF")
        save_membership(path, SavedMembership(ME, self.record.ipam_seed_peers, RANGE, "b"))
        self.configure()

    def configure(self, **environ):
        """Set the agent's environment. All its sockets and files stay in the scene's directory."""
        path, source = self.path, self.path / "weave-net"
        self.options = parse_options(
            [
                "agent",
                "--state-dir",
                str(path),
                "--socket",
                str(path / "weave.sock"),
                "--ready-file",
                str(self.ready),
                "--npc-socket",
                str(path / "npc.sock"),
                "--cni-source",
                str(source),
                "--cni-reference-source",
                str(path / "reference"),
                "--cni-bin",
                str(path / "bin"),
                "--cni-conf",
                str(path / "net.d"),
            ],
            {"NODE_NAME": "n1", **environ},
        )

    def lose(self, peer):
        """Have the router reach a peer no more."""
        for each in self.control.the_report["Router"]["Peers"]:
            each["Reachable"] &= each["Name"] != peer

    @asynccontextmanager
    async def playing(self, script=None, *, has_policy_table=True):
        self.has_policy_table = has_policy_table
        async with (
            serving(script or self.cluster) as server,
            open_client(ApiConfig(server.url, AUTHORITY), "tests") as client,
            trio.open_nursery() as nursery,
        ):
            await nursery.start(partial(serve, self.control, self.path / "weave.sock", features=self.control.features))
            await nursery.start(self.serve_policy)
            nursery.start_soon(Agent(self.options, client, Random(1)).run)
            yield
            nursery.cancel_scope.cancel()

    async def serve_policy(self, task_status):
        """Answer every request as the policy controller answers for its status."""

        async def answer(stream):
            await stream.receive_some()
            body = json.dumps({"kernel": {"stands": self.has_policy_table}}).encode()
            await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

        with trio.socket.socket(trio.socket.AF_UNIX) as listener:
            await listener.bind(str(self.path / "npc.sock"))
            listener.listen()
            task_status.started()
            await trio.serve_listeners(answer, [trio.SocketListener(listener)])
