"""The controller's control loops, on a mock clock, with a kernel that can be made to fail."""

from ipaddress import ip_address
from types import SimpleNamespace
from typing import cast

import pytest
import trio

from tests.unit.npc.fake_kernel import FakeKernel, OnePolicy
from tests.unit.npc.idle_controller import endpoints_response
from tests.unit.npc.source.updates import policy, upsert
from weave.nft.hooks import OWN, STEERING
from weave.npc import controller as controller_module
from weave.npc.controller import MAX_BACKOFF_S, STARTUP_S, PolicyController
from weave.npc.kernel import enforcer as enforcer_module
from weave.npc.kernel.enforcer import POLL_INTERVAL_S, RulesetEnforcer, RulesetEnforcerOptions
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.kernel.reports import DeniedPacket
from weave.npc.metrics import render_metrics
from weave.npc.placement import PodSource
from weave.npc.source.store import SourceHealth


@pytest.fixture
def kernel(monkeypatch):
    async def succeed(*_):
        return False

    made = FakeKernel()
    monkeypatch.setattr(enforcer_module.nft, "load", made.load)
    monkeypatch.setattr(enforcer_module, "remove", made.remove)
    monkeypatch.setattr(controller_module, "passes_dry_run", succeed)
    monkeypatch.setattr(RulesetEnforcer, "_watch", succeed)
    made.replace_br_netfilter(monkeypatch)
    return made


def start(nursery, kernel, path, mode=PodSource.KUBERNETES):
    made = PolicyController(
        OnePolicy(),
        path / "router",
        mode,
        cast(PolicyNetlink, kernel),
        RulesetEnforcerOptions(),
        http_proxy_directory=path,
        learned_addresses_file=path / "domains",
    )
    made.endpoint_store.replace_endpoints([])
    nursery.start_soon(made.run)
    return made


async def test_first_load_removes_the_http_tables_of_a_previous_process(kernel, nursery, tmp_path, autojump_clock):
    kernel.http_tables = frozenset({STEERING, OWN})
    await start(nursery, kernel, tmp_path).initial_policy_enforced.wait()
    assert not kernel.http_tables


async def test_an_unexpected_untracked_packet_is_recorded_and_loads_the_header_rules(
    kernel, nursery, tmp_path, autojump_clock
):
    controller = start(nursery, kernel, tmp_path)
    await controller.initial_policy_enforced.wait()
    assert "untracked-ingress" not in kernel.script
    controller._log_denial(DeniedPacket("untracked", ip_address("10.32.0.2"), ip_address("10.96.0.10"), "UDP", 9, 53))
    await trio.sleep(1)
    assert "untracked-ingress" in kernel.script
    assert controller.enforcer.update_counters.drift_repairs == 0
    [denial] = controller.denial_log.recent_denials(trio.current_time(), 60)
    assert denial["policy"] == "weave:untracked-packet"


async def test_previous_rules_stay_until_the_router_has_synced(kernel, nursery, tmp_path, autojump_clock):
    kernel.is_flushed = False
    controller = start(nursery, kernel, tmp_path, PodSource.CONTAINERS)
    controller.endpoint_store.has_all_remote_endpoints = False
    controller.set_watcher.assume_no_set()
    await trio.sleep(1)
    assert (controller.is_ready, kernel.loads) == (False, 0)
    controller.router_watcher._store_endpoints_response(endpoints_response())
    await controller.initial_policy_enforced.wait()
    assert kernel.loads == 1


async def test_rules_wait_for_the_withheld_labels_that_they_select_on(
    kernel, nursery, tmp_path, autojump_clock, monkeypatch
):
    key, requests = "traefik.http.routers.admin.entrypoints", []

    async def request(_socket, method, path):
        if method == "GET":
            await trio.sleep_forever()
        requests.append(path)
        return SimpleNamespace(status=200)

    monkeypatch.setattr("weave.npc.router_watch.request_router_api", request)
    controller = start(nursery, kernel, tmp_path, PodSource.CONTAINERS)
    controller.set_watcher.assume_no_set()
    spec = {"podSelector": {"matchLabels": {key: "internal"}}}
    controller.policy_store.apply(
        [upsert(policy() | {"metadata": {"name": "admin", "namespace": "default"}, "spec": spec})]
    )
    for generation, keys in enumerate(([], [key])):
        controller.router_watcher._store_endpoints_response(
            endpoints_response(generation=generation, selector_keys=keys)
        )
        await trio.sleep(1)
        assert controller.initial_policy_enforced.is_set() == bool(keys)
    assert requests[0] == f"/endpoints/selector-keys?keys={key}"


async def test_nothing_is_admitted_before_the_network_set_has_arrived(kernel, nursery, tmp_path, autojump_clock):
    controller = start(nursery, kernel, tmp_path, PodSource.CONTAINERS)
    await trio.sleep(1)
    assert "has not received the network's policies" in controller.enforcement_error
    assert (controller.compiler_input, kernel.loads) == (None, 1)


async def test_failed_load_is_reported_and_retried(kernel, nursery, tmp_path, autojump_clock):
    kernel.error = "out of memory"
    controller = start(nursery, kernel, tmp_path)
    await trio.sleep(1)
    assert (controller.is_ready, controller.enforcement_error) == (False, "out of memory")
    assert 'weavenpc_reconcile_failures_total{reconciler="policy"} 3.0' in render_metrics(controller, {})
    kernel.error = ""
    await trio.sleep(MAX_BACKOFF_S)
    assert (controller.is_ready, kernel.loads) == (True, 1)


async def test_a_denied_watch_makes_the_controller_unready_but_an_outage_does_not(
    kernel, nursery, tmp_path, autojump_clock
):
    controller = start(nursery, kernel, tmp_path)
    await controller.initial_policy_enforced.wait()
    controller.policy_store.apply([SourceHealth(is_healthy=False, message="pods: 401", denial="401")])
    assert (controller.is_ready, controller.enforcement_error) == (False, "401")
    controller.policy_store.apply([SourceHealth(is_healthy=False, message="pods: no response")])
    assert controller.is_ready


async def test_failed_restore_makes_the_controller_unready_until_it_succeeds(kernel, nursery, tmp_path, autojump_clock):
    controller = start(nursery, kernel, tmp_path)
    await controller.initial_policy_enforced.wait()
    kernel.is_flushed, kernel.error = True, "out of memory"
    await trio.sleep(POLL_INTERVAL_S + 1)
    assert (controller.is_ready, controller.enforcement_error) == (
        False,
        "cannot restore the policy tables: out of memory",
    )
    kernel.error = ""
    await trio.sleep(POLL_INTERVAL_S)
    assert (controller.is_ready, kernel.loads) == (True, 2)


async def test_a_failed_repair_is_reported_and_does_not_skip_the_others(kernel, nursery, tmp_path, autojump_clock):
    controller = start(nursery, kernel, tmp_path)
    await controller.initial_policy_enforced.wait()
    kernel.is_flushed, kernel.has_br_netfilter = True, False
    await trio.sleep(POLL_INTERVAL_S + 1)
    assert (controller.is_ready, controller.is_starting, kernel.is_flushed) == (False, False, False)
    kernel.has_br_netfilter = True
    await trio.sleep(POLL_INTERVAL_S)
    assert controller.is_ready


async def test_a_lasting_wait_for_policies_is_no_longer_a_start(kernel, nursery, tmp_path, autojump_clock):
    controller = start(nursery, kernel, tmp_path, PodSource.CONTAINERS)
    await trio.sleep(1)
    assert controller.is_starting
    await trio.sleep(STARTUP_S)
    assert (controller.is_ready, controller.is_starting) == (False, False)
