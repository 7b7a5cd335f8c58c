"""The shipped bytecode is current, and a host that cannot run it says why."""

import errno
import json
import os
from pathlib import Path

import pytest
import trio

from scripts.bytecode import hash_sources
from tests.unit.features.flows.cache.ports import PORTS, WEB
from tests.unit.threads import run_without_thread
from weave.api.text.status import format_flow_cache_state
from weave.features.flows.cache import controller
from weave.features.flows.cache.cache import FlowCacheManager
from weave.features.flows.cache.clsact import ClsactUnsupported
from weave.features.flows.cache.controller import FlowCacheController
from weave.features.flows.cache.kernel import BYTECODE
from weave.system.reconciler import running_reconcilers


def test_the_shipped_bytecode_was_compiled_from_the_current_source() -> None:
    assert json.loads(BYTECODE.read_text())["source_sha256"] == hash_sources(), "run `make bytecode`"


def refuse(monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    """Make every bpf system call fail."""

    def call(*_: object) -> int:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr("weave.system.linux.bpf._bpf_syscall", call)


@pytest.mark.parametrize(
    ("code", "reason"),
    [(errno.EINVAL, "needs Linux 5.11"), (errno.EPERM, "needs CAP_SYS_ADMIN"), (errno.ENOSYS, "bpf system call")],
)
def test_the_router_starts_without_the_cache_if_the_kernel_refuses_it(
    monkeypatch: pytest.MonkeyPatch, code: int, reason: str
) -> None:
    refuse(monkeypatch, code)
    cache = FlowCacheController(pytest.fail, 6784, enabled=True)
    assert cache.component.tasks == ()
    assert format_flow_cache_state(cache.report()).startswith("off (")
    assert reason in cache.report()["Reason"]
    assert cache.take_byte_counts() == {}


class ManagerWithoutClassifier:
    def __init__(self, udp_port: int) -> None:
        pass

    async def reconcile(self, *_: object) -> None:
        raise ClsactUnsupported("cls_bpf")

    def close(self) -> None:
        pass


@pytest.mark.parametrize(
    ("manager", "reason"),
    [(FlowCacheManager, "cannot load the eBPF programs"), (ManagerWithoutClassifier, "needs the module cls_bpf")],
)
async def test_the_programs_are_loaded_for_the_first_busy_port_and_a_failure_turns_the_cache_off(
    monkeypatch: pytest.MonkeyPatch,
    nursery: trio.Nursery,
    autojump_clock: trio.abc.Clock,
    tmp_path: Path,
    manager: type,
    reason: str,
) -> None:
    def count(packets: int) -> None:
        (tmp_path / "dev").write_text(
            f"\n\n{PORTS.veths_by_ifindex[WEB].attachment.host_interface}:" + f" {packets}" * 16
        )

    refuse(monkeypatch, errno.ENOMEM)
    monkeypatch.setattr("weave.features.flows.cache.cache.FlowCacheManager", manager)
    monkeypatch.setattr(trio.to_thread, "run_sync", run_without_thread)
    monkeypatch.setattr(controller, "reason_unsupported", str)
    monkeypatch.setattr(controller, "DEVICE_COUNTERS", tmp_path / "dev")
    count(0)
    cache = FlowCacheController(lambda: PORTS, 6784, enabled=True)
    await nursery.start(*cache.component.tasks)
    await trio.sleep(10)
    assert cache.report()["Enabled"]
    count(1000)
    await trio.sleep(10)
    assert reason in cache.report()["Reason"]
    assert [reconciler.error for reconciler in running_reconcilers()] == [None]


def test_a_disabled_cache_has_no_task_and_names_its_option() -> None:
    cache = FlowCacheController(pytest.fail, 6784, enabled=False)
    assert cache.component.tasks == ()
    assert "flow-cache" in cache.report()["Reason"]
