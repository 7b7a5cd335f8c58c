"""A foreign change to a weave entry is detected. Only then is the FDB dumped: it can have thousands of entries."""

import shlex

import trio

from weave.net.datapath import Datapath
from weave.net.naming import host_veth_name

from .hosts import LAB, request, underlay
from .test_reconciling import endpoints

pytestmark = LAB
DEADLINE_S = 20
ALTERATIONS = [
    "bridge fdb replace 02:99:00:00:00:03 dev vxlan-6784 dst 192.0.2.66 self permanent",
    "bridge fdb append 00:00:00:00:00:00 dev vxlan-6784 dst 192.0.2.66 self permanent",
    "bridge fdb append 02:99:00:00:00:04 dev vxlan-6784 dst 192.0.2.66 self permanent",
    "bridge fdb del 02:99:00:00:00:05 dev vxlan-6784 master",
    "bridge fdb replace 02:99:00:00:00:05 dev port master dynamic",
    "ip neigh replace 10.40.0.3 lladdr 02:99:00:00:00:66 dev weave nud permanent",
    "ip neigh del 10.40.0.4 dev weave",
    "ip neigh flush dev weave nud permanent",
    "ip link del weave",
    "ip neigh del 10.40.0.5 dev weave",  # the new bridge has another ifindex
]


async def test_every_altered_entry_is_detected_and_restored() -> None:
    with underlay() as net:
        host, other = net.host(1), net.host(2)

        def entries() -> list[str]:
            shown = [
                host.place.run(*words.split())
                for words in ("bridge fdb show dev vxlan-6784", "ip neigh show dev weave proto 119")
            ]
            return sorted(" ".join(line.split()) for text in shown for line in text.splitlines())

        async with Datapath.open(host.config, netns=host.place.descriptor) as path:
            await path.set_remotes([other.remote()])
            await path.set_endpoints(endpoints(other, 8))
            for words in ("add port up master weave type veth peer far", "set far up"):
                host.place.run("ip", "link", *words.split())
            wanted = entries()
            for alteration in ALTERATIONS:
                host.place.run(*shlex.split(alteration))
                with trio.move_on_after(DEADLINE_S):
                    while not host.place.run("ip", "link", "show", "type", "bridge") or entries() != wanted:
                        await path.wait_for_drift()
                        await path.reconcile(listing=False, entries=False)
                assert entries() == wanted, (alteration, set(entries()) ^ set(wanted))


async def test_the_resync_reads_devices_only_after_a_notification_but_always_restores_sysctls() -> None:
    with underlay() as net:
        host = net.host(1)
        async with Datapath.open(host.config, netns=host.place.descriptor) as path:
            await path.reconcile()
            sent = path.counters()["netlink_messages_total"]
            host.place.run("sysctl", "-w", "net.ipv4.conf.weave.promote_secondaries=0")
            await path.reconcile(listing=False, entries=False)
            assert path.counters()["netlink_messages_total"] == sent
            assert host.place.run("sysctl", "-n", "net.ipv4.conf.weave.promote_secondaries").strip() == "1"
            host.place.run("ip", "link", "set", "vxlan-6784", "type", "bridge_slave", "learning", "on")
            with trio.fail_after(DEADLINE_S):
                while "learning on" in host.place.run("bridge", "-d", "link", "show", "dev", "vxlan-6784"):
                    with trio.move_on_after(0.2):
                        await path.wait_for_drift()
                    await path.reconcile(listing=False, entries=False)


async def test_the_resync_repairs_an_isolated_port_without_a_notification() -> None:
    with underlay() as net:
        host = net.host(1)
        async with Datapath.open(host.config, netns=host.place.descriptor) as path:
            await path.attach(request(net.place(), "c1", "10.32.0.1/12"))
            await path.reconcile()
            veth = host_veth_name("c1", "ethwe")
            host.place.run("bridge", "link", "set", "dev", veth, "isolated", "on")
            await path.reconcile(listing=False, entries=False)
            assert "isolated off" in host.place.run("bridge", "-d", "link", "show", "dev", veth)


async def test_a_deleted_veth_is_reported_if_a_resync_precedes_its_notification() -> None:
    with underlay() as net:
        host = net.host(1)
        async with Datapath.open(host.config, netns=host.place.descriptor) as path:
            await path.attach(request(net.place(), "c1", "10.32.0.1/12"))
            host.place.run("ip", "link", "del", host_veth_name("c1", "ethwe"))
            await path.reconcile()
            with trio.fail_after(DEADLINE_S):
                await path.links_changed()


async def test_own_changes_cause_no_resync() -> None:
    """What is noticed at the end is an address of the host, which concerns no entry."""
    with underlay() as net:
        host, other = net.host(1), net.host(2)
        async with Datapath.open(host.config, netns=host.place.descriptor) as path:
            await path.set_remotes([other.remote()])
            read = path.counters()["forwarding_resyncs_total"]
            for count in (60, 20, 0, 40):
                await path.set_endpoints(endpoints(other, count))
            host.place.run("ip", "addr", "add", "192.0.2.77/32", "dev", "lo")
            with trio.fail_after(DEADLINE_S):
                await path.wait_for_drift()
            await path.reconcile(listing=False, entries=False)
            assert path.counters()["forwarding_resyncs_total"] == read


async def test_the_entries_of_an_older_bridge_with_a_default_vlan_are_adopted() -> None:
    with underlay() as net:
        host, other = net.host(1), net.host(2)
        host.place.run("ip", "link", "add", "weave", "type", "bridge")
        async with Datapath.open(host.config, netns=host.place.descriptor) as path:
            await path.set_remotes([other.remote()])
            await path.set_endpoints(endpoints(other, 5))
        async with Datapath.open(host.config, netns=host.place.descriptor) as path:
            assert len(path.adopted()[other.remote().vtep]) == 5
            await path.set_remotes([other.remote()])
            await path.set_endpoints([])
        assert "extern_learn" not in host.place.run("bridge", "fdb", "show")


def test_resync_yields_to_other_tasks() -> None:
    """While all entries are read and compared, others run after every few hundred of them."""

    async def main() -> None:
        with underlay() as net:
            host, other = net.host(1), net.host(2)
            count, turns = 3000, 0

            async def take_turns() -> None:
                nonlocal turns
                while True:
                    await trio.lowlevel.checkpoint()
                    turns += 1

            async with Datapath.open(host.config, netns=host.place.descriptor) as path, trio.open_nursery() as nursery:
                await path.set_remotes([other.remote()])
                await path.set_endpoints(endpoints(other, count))
                nursery.start_soon(take_turns)
                await path.reconcile()
                nursery.cancel_scope.cancel()
            assert turns >= 3 * count // 500

    trio.run(main)
