"""The FORWARD policy on a host whose router enables IP forwarding before Docker starts."""

from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from weave.runtimes.docker.controller import DockerIntegration
from weave.runtimes.docker.forward_policy import ForwardPolicyManager


@dataclass
class Iptables:
    policy: str = "ACCEPT"
    rules: str = ""

    async def run(self, arguments: str) -> str:
        if arguments.startswith("-P"):
            self.policy = arguments.split()[-1]
        return f"-P FORWARD {self.policy}\n{self.rules}"


@pytest.mark.parametrize(("rules", "expected"), [("-A FORWARD -j DOCKER-USER", "DROP"), ("", "ACCEPT")])
async def test_the_policy_is_drop_at_boot_and_stays_if_docker_manages_iptables(rules: str, expected: str) -> None:
    iptables = Iptables()
    policy = ForwardPolicyManager(lambda: True, iptables.run)
    await policy.set_drop_before_docker_starts()
    assert iptables.policy == "DROP"
    iptables.rules = rules
    await policy.on_docker_started()
    assert iptables.policy == expected


@pytest.mark.parametrize(("is_needed", "before"), [(False, "ACCEPT"), (True, "DROP")])
async def test_the_policy_of_the_operator_is_kept(is_needed: bool, before: str) -> None:
    iptables = Iptables(before)
    policy = ForwardPolicyManager(lambda: is_needed, iptables.run)
    await policy.set_drop_before_docker_starts()
    await policy.on_docker_started()
    assert iptables.policy == before


@pytest.mark.parametrize(
    ("has_socket", "is_connected", "expected"),
    [(True, False, "DROP"), (True, True, "ACCEPT"), (False, False, "ACCEPT")],
)
async def test_a_vip_that_enables_forwarding_sets_the_policy_only_for_a_starting_docker(
    has_socket: bool, is_connected: bool, expected: str, tmp_path: Path, nursery: trio.Nursery
) -> None:
    iptables, enabled = Iptables(), trio.Event()
    docker = SimpleNamespace(
        api_socket=tmp_path if has_socket else tmp_path / "missing",
        event_watcher=SimpleNamespace(is_connected=is_connected),
        forward_policy=ForwardPolicyManager(enabled.is_set, iptables.run),
        wait_until_forwarding_enabled=enabled.wait,
    )
    await nursery.start(DockerIntegration.guard_forwarding, docker)
    enabled.set()
    await trio.testing.wait_all_tasks_blocked()
    assert iptables.policy == expected
