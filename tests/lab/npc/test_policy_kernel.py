"""Changes of rules on the real kernel, without routers and containers."""

import subprocess
import sys

from tests.lab.world import LAB
from weave.lab import kernel

pytestmark = LAB
NETNS = "weavelab-policykernel-h1"


def test_incremental_updates_give_the_same_ruleset_as_a_full_load() -> None:
    run_in_new_namespace("tests.lab.policy_replay")


def test_untracked_packets_get_the_verdict_of_a_new_connection_with_their_headers() -> None:
    run_in_new_namespace("tests.lab.policy_untracked")


def run_in_new_namespace(module: str) -> None:
    if NETNS in kernel.namespaces(NETNS):
        kernel.delete_namespace(NETNS)
    kernel.add_namespace(NETNS)
    try:
        done = subprocess.run(
            kernel.inside(NETNS, sys.executable, "-m", module), timeout=250, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr[-2000:]
    finally:
        kernel.delete_namespace(NETNS)
