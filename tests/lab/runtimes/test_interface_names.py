"""The driver notices when Docker takes an interface from the host, without polling."""

from unittest.mock import Mock

import pytest
import trio

from tests.lab.world import LAB
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace as lab_namespace
from weave.net.host.namespace import namespace, run_in_netns
from weave.runtimes.docker.driver import interface_names

pytestmark = [*LAB, pytest.mark.exhaustive]


@pytest.mark.parametrize("command", ["set wv1 netns {container}", "set wv1 name eth9", "delete wv1"])
def test_the_wait_ends_when_the_interface_is_gone(command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    check = Mock(wraps=interface_names.interface_exists)
    monkeypatch.setattr(interface_names, "interface_exists", check)

    async def wait_and_take() -> None:
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(interface_names.wait_until_gone_from_host, "wv1")
                await trio.sleep(20 * interface_names.MIN_CHECK_INTERVAL_S)
                assert (check.call_count, len(nursery.child_tasks)) == (1, 1)
                kernel.run("ip", "-n", host, "link", *command.format(container=container).split())

    with temporary_lab("ifwait") as lab:
        host, container = lab_namespace(lab.name, "h1"), lab_namespace(lab.name, "h1", "c")
        kernel.add_namespace(host)
        kernel.add_namespace(container)
        kernel.run(*f"ip -n {host} link add wv1 type veth peer name port1".split())
        with namespace(kernel.NETNS_DIR / host) as descriptor:
            run_in_netns(descriptor, lambda: trio.run(wait_and_take))
