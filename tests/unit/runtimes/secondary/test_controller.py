"""Extra interfaces of containers: their plugins are called in order, undone in reverse, and remembered."""

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.component_warnings import warning_texts
from tests.unit.runtimes.secondary.plugin_host import Host
from weave.api.diagnosis.severity import WARNING
from weave.api.errors import Conflict
from weave.cni.errors import CniError
from weave.cni.extra import SecondaryInterfaceSpec, read_secondary_interface
from weave.cni.reading import JsonFields
from weave.controllers.cni import delegation
from weave.runtimes.secondary.controller import GRACE_S, SWEEP_INTERVAL_S
from weave.runtimes.secondary.records import TABLE, ContainerCniContext


def desired(*interfaces: str, **changes: object) -> list[SecondaryInterfaceSpec]:
    configuration = {"cniVersion": "1.0.0", "name": "lan", "type": "wire"}
    return [
        read_secondary_interface(JsonFields({"interface": name, "configuration": configuration, **changes}))
        for name in interfaces
    ]


async def test_interfaces_are_made_in_order_and_removed_in_reverse(tmp_path: Path, autojump_clock: MockClock) -> None:
    host = Host(tmp_path)
    made = await host.extras.add(host.place, desired("net1", "net2", gateways=["192.0.2.1"]))
    assert [record.addresses for record in made] == [("192.0.2.5/24",)] * 2
    assert [interface for interface, _ in host.gateways] == ["net1", "net2"]
    await host.extras.run_cni_check("c1", "eth0")
    await host.extras.remove("c1", owner="eth0")
    assert host.plugin.calls == ["ADD net1", "ADD net2", "CHECK net1", "CHECK net2", "DEL net2", "DEL net1"]
    assert await host.store.read(TABLE) == {}


async def test_an_interface_is_listed_only_after_its_plugins_have_succeeded(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    host = Host(tmp_path)
    host.plugin.add_duration_s = 2
    async with trio.open_nursery() as nursery:
        nursery.start_soon(host.extras.add, host.place, desired("net1", "net2"))
        await trio.sleep(3)
        assert [attachment.interface for attachment in host.extras.attachments()] == ["net1"]
    assert [attachment.mac for attachment in host.extras.attachments()] == ["02:00:00:00:00:01"] * 2


async def test_a_failure_rolls_back_earlier_attachments_and_names_the_network(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    host = Host(tmp_path)
    host.plugin.fails = {"ADD net2", "DEL net2"}
    with pytest.raises(CniError, match="net2 in network lan: the cable is broken"):
        await host.extras.add(host.place, desired("net1", "net2", "net3"))
    assert host.plugin.calls == ["ADD net1", "ADD net2", "DEL net2", "DEL net1"]
    assert "net2" in host.links.deleted, "the plugin's DEL failed"
    assert host.extras.records() == []
    assert await host.store.read(TABLE) == {}


async def test_removal_works_after_a_restart_and_is_repeated_after_a_failure(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    host = Host(tmp_path)
    await host.extras.add(host.place, desired("net1", "net2"))
    again = host.started()
    await again.load_stored_records()
    assert [record.addresses for record in again.records()] == [("192.0.2.5/24",)] * 2
    host.plugin.fails = {"DEL net2"}
    with pytest.raises(CniError, match="net2 in network lan"):
        await again.remove("c1", owner="eth0")
    assert [record.spec.interface for record in again.records()] == ["net2"], "net1 was tried too"
    assert_replayed("interface-not-removed", WARNING, again.component.warnings())
    assert "cannot remove an interface of container c1: net2 in network lan" in next(
        iter(warning_texts(again.component))
    )
    host.plugin.fails = set()
    await again.remove("c1", owner="eth0")
    await again.remove("c1", owner="eth0")
    assert host.plugin.calls[-2:] == ["DEL net1", "DEL net2"]
    assert not warning_texts(again.component)


async def test_a_container_that_started_again_gets_its_interface_again(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    host = Host(tmp_path)
    await host.extras.add(host.place, desired("net1"))
    host.netns.unlink()
    new = tmp_path / "new"
    new.write_text("")
    await host.extras.add(ContainerCniContext("c1", str(new), "eth0"), desired("net1"))
    assert host.plugin.calls == ["ADD net1", "DEL net1", "ADD net1"]


async def test_requests_do_not_touch_interfaces_of_others(tmp_path: Path, autojump_clock: MockClock) -> None:
    host = Host(tmp_path)
    await host.extras.add(host.place, desired("net1"))
    await host.extras.add(ContainerCniContext("c1", str(host.netns)), desired("net2"))
    with pytest.raises(Conflict, match="net1 of container c1 exists already"):
        await host.extras.add(ContainerCniContext("c1", str(host.netns)), desired("net1"))
    await host.extras.remove("c1", owner="")
    assert [record.spec.interface for record in host.extras.records()] == ["net1"]


async def test_a_conflict_names_a_namespace_in_full(tmp_path: Path, autojump_clock: MockClock) -> None:
    host = Host(tmp_path)
    place = ContainerCniContext("camera-recorder-2", str(host.netns))
    await host.extras.add(place, desired("net1"))
    with pytest.raises(Conflict, match="container camera-recorder-2 exists already"):
        await host.extras.add(place, desired("net1"))


async def test_interfaces_end_some_time_after_their_namespace(tmp_path: Path, autojump_clock: MockClock) -> None:
    host = Host(tmp_path)
    await host.extras.add(host.place, desired("net1"))
    async with trio.open_nursery() as nursery:
        await nursery.start(host.extras.run_garbage_collector)
        await trio.sleep(GRACE_S * 3)
        assert host.extras.records()
        host.netns.unlink()
        await trio.sleep(GRACE_S - SWEEP_INTERVAL_S)
        assert host.extras.records(), "a runtime may still call DEL"
        await trio.sleep(SWEEP_INTERVAL_S * 3)
        assert host.extras.records() == []
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("path", "fragment"), [("/nowhere/netns", "no network namespace"), ("/proc/self/ns/net", "the host's own")]
)
async def test_only_a_container_gets_interfaces(
    tmp_path: Path, path: str, fragment: str, autojump_clock: MockClock
) -> None:
    host = Host(tmp_path)
    with pytest.raises(CniError, match=fragment):
        await host.extras.add(ContainerCniContext("c1", path), desired("net1"))
    assert host.plugin.calls == []


async def test_a_program_that_hangs_is_ended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "program"
    program.write_text("#!/bin/sh\nexec sleep 100\n")
    program.chmod(0o755)
    monkeypatch.setattr(delegation, "DEADLINE_S", 0.2)

    host = Host(tmp_path)
    place = ContainerCniContext("c1", str(host.netns), cni_path=(str(tmp_path),))
    with pytest.raises(CniError, match="net1 in network lan: the plugin program timed out after"):
        await host.extras.add(place, desired("net1", configuration={"name": "lan", "type": "program"}))
    assert host.extras.records() == []


PROGRAM = """#!/bin/sh
echo $CNI_COMMAND >>{log}
cat >/dev/null
{body}
"""


@pytest.mark.parametrize(
    ("body", "fragment"),
    [
        ("echo rubbish", "printed something other than a JSON object"),
        ("""echo '{"code": 7, "msg": "no such master"}'; exit 1""", "program: no such master"),
        ("exit 3", "exited with status 3"),
        (None, "install it there"),
    ],
)
async def test_a_bad_program_is_named_and_forgotten(tmp_path: Path, body: str | None, fragment: str) -> None:
    log, program = tmp_path / "log", tmp_path / "program"
    if body is not None:
        program.write_text(PROGRAM.format(log=log, body=body))
        program.chmod(0o755)

    host = Host(tmp_path)
    place = ContainerCniContext("c1", str(host.netns), cni_path=(str(tmp_path),))
    configuration = {"name": "lan", "type": "program"}
    with pytest.raises(CniError, match=fragment) as caught:
        await host.extras.add(place, desired("net1", configuration=configuration))
    assert "net1 in network lan" in str(caught.value)
    assert host.extras.records() == []
    assert body is None or log.read_text().split() == ["ADD", "DEL"]


async def test_an_existing_interface_is_never_rolled_back(tmp_path: Path) -> None:
    host = Host(tmp_path)
    with pytest.raises(Conflict, match="already has an interface taken"):
        await host.extras.add(host.place, desired("taken"))
    assert (host.plugin.calls, host.links.deleted) == ([], [])


async def test_attach_fails_if_the_plugin_ignores_the_mac(tmp_path: Path) -> None:
    host = Host(tmp_path)
    with pytest.raises(CniError, match="instead of 02:00:00:00:70:01"):
        await host.extras.add(
            ContainerCniContext("c1", str(host.netns)), desired("net1", capabilities={"mac": "02:00:00:00:70:01"})
        )
    assert host.plugin.calls == ["ADD net1", "DEL net1"]


@pytest.mark.parametrize(
    ("mac", "args"),
    [("02:00:00:00:70:0A", "IgnoreUnknown=1;K8S_POD_NAME=a;MAC=02:00:00:00:70:0a"), ("x;IP=1", "K8S_POD_NAME=a")],
)
def test_a_valid_mac_is_passed_in_cni_args(mac: str, args: str) -> None:
    assert desired("net1", capabilities={"mac": mac})[0].cni_args_with_mac("K8S_POD_NAME=a") == args
