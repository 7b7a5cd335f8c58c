"""Poll a policy directory, and build its documents."""

import json
from pathlib import Path

from tests.lab.policy import from_app, policy
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import Pod, Protocol
from weave.npc.policy.parsing.manifests import add_undeclared_namespaces, build_snapshot, parse_manifest
from weave.npc.source.directory import POLL_INTERVAL_S, DirectorySource
from weave.npc.source.required_files import RequiredFilesRecord
from weave.npc.source.store import PolicyStore

APPS = ("web", "job", "db")
PODS = [
    parse_manifest(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": app, "labels": {"app": app}},
            "status": {"podIP": f"10.32.0.{number}"},
        }
    )
    for number, app in enumerate(APPS, 1)
]


def document(name: str = "db", server: str = "db", client: str = "web") -> str:
    return f"---\n{json.dumps(policy(name, server, ingress=[from_app(client)]))}\n"


class Poller:
    """Polls a directory on a simulated clock."""

    def __init__(self, directory: Path) -> None:
        self.record_path = directory.with_name(f"{directory.name}.state") / "npc.files"
        self.source = DirectorySource(directory, RequiredFilesRecord(self.record_path))
        self.store, self.now = PolicyStore(), 0.0
        self.wait(POLL_INTERVAL_S)

    def wait(self, seconds: float) -> list[str]:
        """Poll for this long; return the names of the policies in force."""
        for _ in range(round(seconds / POLL_INTERVAL_S)):
            self.now += POLL_INTERVAL_S
            self.store.apply(self.source.poll(self.now))
        return sorted(key.name for key in self.store.snapshot.policies)

    def allowed(self) -> set[tuple[str, str]]:
        index = PolicyIndex(add_undeclared_namespaces(build_snapshot([*PODS, *self.store.objects.values()])))
        ends = {pod.name: pod_to_endpoint(pod, 4) for pod in PODS if isinstance(pod, Pod)}
        return {
            (client, server)
            for client in APPS
            for server in APPS
            if evaluate(index, PodConnection(ends[client], ends[server], Protocol.TCP, 80)).is_allowed
        }
