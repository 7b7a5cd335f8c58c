"""Run Helm against a test cluster."""

import json
import os
import subprocess
from collections.abc import Mapping

from tests.kubernetes.cluster import Cluster
from tests.programs import MACHINE_PATH, PROJECT
from tests.testbed.kubernetes.bare_cluster import KubernetesError

RELEASE = "weave"
DEADLINE_S = 330


def helm(cluster: Cluster, *words: str, values: Mapping[str, object] | None = None) -> str:
    """Run Helm as the administrator; install Helm first if it is missing."""
    subprocess.run([str(PROJECT / "scripts" / "helm.sh")], check=True, env={**os.environ, "PATH": MACHINE_PATH})
    command = [
        "nsenter",
        f"--net=/run/netns/{cluster.config.name}",
        "--",
        str(PROJECT / "build" / "helm" / "bin" / "helm"),
        "--kubeconfig",
        str(cluster.config.pki("admin.conf")),
        "--namespace",
        "kube-system",
        *words,
        *(() if values is None else ("--values", "-")),
    ]
    done = subprocess.run(
        command, input=json.dumps(values), capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    if done.returncode:
        raise KubernetesError(f"`helm {' '.join(words)}` failed: {done.stderr.strip()}")
    return done.stdout
