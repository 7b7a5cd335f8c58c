"""After a reboot or a flush, containers are blocked until the policy controller has loaded its rules."""

from pathlib import Path

from tests.lab.policy import Controllers, controllers, from_app, policy
from tests.lab.world import LAB

pytestmark = LAB
BLOCKED = "weave-npc has not loaded its rules since the boot"


def reboot(running: Controllers) -> None:
    running.stop()
    running.world.lab.reboot("h1")


def is_blocked(running: Controllers) -> bool:
    return any(BLOCKED in warning for warning in running.world.report("h1")["Router"]["Warnings"])


def test_a_reboot_or_flush_blocks_containers_until_policy_is_loaded_or_wiped(tmp_path: Path) -> None:
    with controllers("boot", 1, tmp_path) as running:
        hosts = running.world
        running.set(policy("web", "web", ingress=[from_app("shop")]))
        marker = hosts.lab.state_dir("h1") / "weave.db.policy"
        hosts.until(marker.exists, bool, "the router does not store that the host has policies")
        reboot(running)
        web = hosts.container("h1", "web", "--label", "app=web")
        hosts.container("h1", "shop", "--label", "app=shop")
        assert (is_blocked(running), hosts.reaches("shop", web)) == (True, False)
        running.start("h1")
        hosts.until(lambda: hosts.reaches("shop", web), bool, "the allowed client stays blocked")
        assert not is_blocked(running)
        running.stop()
        hosts.inside("h1", "nft", "flush", "ruleset")
        hosts.until(lambda: is_blocked(running), bool, "a flush leaves the containers without policy")
        assert not hosts.reaches("shop", web)
        reboot(running)
        sockets = (f"--socket={hosts.lab.socket('h1')}", f"--status-socket={running.socket('h1')}")
        record = marker.with_name("npc.files")
        assert record.read_text()
        hosts.inside("h1", "weave-npc", "--wipe", *sockets)
        assert (is_blocked(running), marker.exists(), record.exists()) == (False, False, False)
