"""The network's policy set: applied on one host, enforced on all, with a `weave-npc` that no test starts.

h1: web, job      h2: db      h3 joins later         the policy `db` admits only `web`
"""

import json
import shutil
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from tests.lab.policy import Controllers, from_app, policy
from tests.lab.world import LAB, SILENCE_S, TRUSTED, World, world
from weave.lab import probes

pytestmark = LAB
ONLY_WEB = policy("db", "db", ingress=[from_app("web")])
ONLY_JOB = policy("db", "db", ingress=[from_app("job")])


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with world("set", 2) as made:
        for host, name in (("h1", "web"), ("h1", "job"), ("h2", "db")):
            made.container(host, name, "--label", f"app={name}")
        made.until(lambda: admitted(made), lambda names: len(names) == 2, "db is not reachable without a policy")
        yield made


def write(directory: Path, *manifests: object) -> str:
    (directory / "change.json").write_text(json.dumps({"items": manifests}))
    return str(directory / "change.json")


def apply(net: World, host: str, directory: Path, *manifests: object) -> dict[str, str]:
    """Apply policies that may deny both clients; return the state of each host."""
    done = net.weave(host, "policy", "apply", write(directory, *manifests), "--watch=1", "--json", timeout=120)
    return {row["name"]: row["state"] for row in json.loads(done)["hosts"]}


def address(net: World, name: str) -> str:
    return json.loads(net.inside(name, "ip", "-j", "-4", "address", "show", "ethwe"))[0]["addr_info"][0]["local"]


def admitted(net: World, server: str = "db", clients: tuple[str, ...] = ("web", "job")) -> list[str]:
    return [client for client in clients if net.reaches(client, address(net, server))]


def has_warning(net: World, host: str, text: str) -> bool:
    return any(text in warning for warning in net.report(host)["Router"]["Warnings"])


def has_rules(net: World, host: str) -> bool:
    return "weave-npc" in net.inside(host, "nft", "list", "tables")


def has_hold(net: World) -> bool:
    return "weave_policy_hold" in net.inside("h1", "nft", "list", "tables")


def test_a_policy_that_is_applied_on_one_host_is_enforced_on_all(net: World, tmp_path: Path) -> None:
    assert net.weave("h1", "policy", "ls") == "no policies\n"
    assert not has_rules(net, "h2")
    assert apply(net, "h1", tmp_path, ONLY_WEB) == {"h1": "enforced", "h2": "enforced"}
    assert admitted(net) == ["web"]
    [row] = json.loads(net.weave("h2", "policy", "ls", "--json"))
    assert (row["name"], row["source"], row["host"]) == ("default/db", "network", "h1")


def test_a_host_that_has_missed_a_change_is_held_until_it_enforces_the_change(net: World, tmp_path: Path) -> None:
    apply(net, "h1", tmp_path, ONLY_WEB)
    net.lab.kill("h2")  # its kernel forwards, as after the end of a partition
    net.wait("h1", lambda report: not probes.connected_peers(report), "is still connected", SILENCE_S)
    assert apply(net, "h1", tmp_path, ONLY_JOB)["h2"] == "unreachable"
    net.until(lambda: has_hold(net), bool, "nothing is held")
    assert (net.reaches("web", address(net, "db")), net.reaches("db", address(net, "web"))) == (False, True)
    net.lab.start("h2")
    net.until(lambda: has_hold(net), lambda seen: not seen, "the hold stays", 90)
    assert admitted(net) == ["job"]


@pytest.mark.exhaustive
def test_a_denied_flow_on_another_host_rolls_back_all_hosts(net: World, tmp_path: Path) -> None:
    apply(net, "h1", tmp_path, ONLY_WEB)
    connect = ("bash", "-c", f"timeout 1 bash -c 'echo >/dev/udp/{address(net, 'db')}/53'")
    net.inside("web", *connect)
    net.until(lambda: net.weave("h1", "flows", "--port=53"), lambda flows: "db" in flows, "the flow is not recorded")
    change = write(tmp_path, policy("db", "db", ingress=[]))
    with probes.run_in_background(net.lab, "h1", "weave", "policy", "apply", change) as command:
        net.until(lambda: (net.lab.execute("web", *connect), command.poll())[1], bool, "no rollback", SILENCE_S)
        assert command.stderr is not None
        assert "web → db udp/53 was denied by default/db" in command.stderr.read()
    assert admitted(net) == ["web"]


@pytest.mark.exhaustive
def test_apply_replaces_the_file_of_an_earlier_apply(net: World, tmp_path: Path) -> None:
    apply(net, "h1", tmp_path, ONLY_WEB)
    (directory := tmp_path / "policy").mkdir()
    (directory / "old.json").write_text(json.dumps(ONLY_WEB))
    running = Controllers(net, directory)
    running.start("h2")  # it replaces the router's process
    running.stop()
    running.until("h2", lambda status: status["ready"] and status["policies"] == 2, "was not restarted with its files")
    apply(net, "h2", tmp_path, policy("db", "db", ingress=[from_app("web"), from_app("job")]))
    assert (admitted(net), list(directory.iterdir())) == (["web", "job"], [])


def test_a_replacement_from_another_host_leaves_the_earlier_policy_in_force(net: World, tmp_path: Path) -> None:
    (directory := tmp_path / "policy").mkdir()
    running = Controllers(net, directory)
    try:
        running.start("h2")
        apply(net, "h2", tmp_path, ONLY_WEB)
        change = write(tmp_path, policy("db", "cache", ingress=[]))
        hosts = json.loads(net.weave("h1", "policy", "apply", change, "--watch=1", "--json", timeout=120))["hosts"]
        assert ([host["local_policies"] for host in hosts], admitted(net)) == (["", "local:default/db"], ["web"])
        net.weave("h2", "policy", "rm", "local:db")
        assert admitted(net) == ["web", "job"]
    finally:
        running.stop()


@pytest.mark.exhaustive
def test_edits_during_a_partition_converge_and_the_lost_edit_is_reported(net: World, tmp_path: Path) -> None:
    net.lab.cut("h1", "h2")
    for host in ("h1", "h2"):
        net.wait(host, lambda report: not probes.connected_peers(report), "is still connected", SILENCE_S)
    assert apply(net, "h1", tmp_path, ONLY_JOB, policy("a", "a", ingress=[]))["h2"] == "unreachable"
    apply(net, "h2", tmp_path, ONLY_WEB, policy("b", "b", ingress=[]))
    net.lab.heal()
    net.until(lambda: all(has_warning(net, host, "two hosts at once") for host in ("h1", "h2")), bool, "no finding", 90)
    exported = net.weave("h1", "policy", "get")
    assert (exported == net.weave("h2", "policy", "get"), exported.count("\nkind:")) == (True, 3)
    apply(net, "h1", tmp_path, ONLY_WEB)
    assert (has_warning(net, "h2", "two hosts at once"), admitted(net)) == (False, ["web"])


@pytest.mark.exhaustive
def test_a_new_host_has_the_set_before_its_first_container_and_after_a_reboot(net: World, tmp_path: Path) -> None:
    def start_containers() -> list[str]:
        for name in ("job", "web", "db"):
            net.container("h3", f"{name}3", "--label", f"app={name}")
        assert not net.reaches("job3", address(net, "db3"))
        return net.until(lambda: admitted(net, "db3", ("web3", "job3")), bool, "the allowed client is blocked")

    apply(net, "h1", tmp_path, ONLY_WEB)
    net.lab.up(3, options=TRUSTED)
    assert start_containers() == ["web3"]
    for other in ("h1", "h2"):
        net.lab.cut("h3", other)
    net.lab.reboot("h3")
    assert start_containers() == ["web3"]
    net.lab.reboot("h3", start=False)
    shutil.rmtree(net.state("h3"))
    net.lab.start("h3", options=[*TRUSTED, "--ipalloc-range=none"])  # IPAM would wait for the peers, too
    with net.box("h3", "early") as box:
        assert "has not received the network's policies" in net.refused("h3", "attach", "192.168.7.2/24", box.netns)
        net.lab.heal()
        net.connected("h1", "h2", "h3", deadline_s=90)
        net.weave("h3", "attach", "192.168.7.2/24", box.netns)
        assert has_rules(net, "h3")


@pytest.mark.exhaustive
def test_one_change_can_have_thousands_of_policies(net: World, tmp_path: Path) -> None:
    names = [sha256(b"%d" % number).hexdigest()[:40] for number in range(2000)]  # they fill several chunks
    assert (
        apply(net, "h1", tmp_path, *(policy(name, name, ingress=[from_app("web")]) for name in names))["h2"]
        == "enforced"
    )
    assert net.weave("h2", "policy", "rm", "--all").count("removed") >= len(names)


@pytest.mark.exhaustive
def test_a_wipe_frees_one_host_until_it_resumes(net: World, tmp_path: Path) -> None:
    apply(net, "h1", tmp_path, ONLY_WEB)
    net.inside("h2", "weave-npc", "--wipe")
    assert (admitted(net), has_rules(net, "h2"), has_warning(net, "h2", "--resume")) == (["web", "job"], False, True)
    net.inside("h2", "weave-npc", "--resume")
    assert has_rules(net, "h2")
    net.until(lambda: admitted(net), lambda names: names == ["web"], "the policy is not enforced again")


@pytest.mark.exhaustive
def test_removing_the_last_policy_leaves_nothing(net: World, tmp_path: Path) -> None:
    apply(net, "h1", tmp_path, ONLY_WEB)
    net.weave("h1", "reset", "--force")
    assert (has_rules(net, "h1"), net.lab.npc_socket("h1").exists()) == (False, False)
    assert "removed NetworkPolicy default/db" in net.weave("h2", "policy", "rm", "--all")
    net.until(lambda: has_rules(net, "h2"), lambda seen: not seen, "the rules stay", 90)
    net.until(
        lambda: [*net.state("h2").glob("*policy*"), *net.state("h2").glob("npc*")], lambda left: not left, "files"
    )
    assert not net.lab.npc_socket("h2").exists()
