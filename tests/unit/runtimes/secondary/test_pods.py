"""ADD of a pod waits for what the agent says of its networks, where networks are in use, and not for long."""

import json

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from weave.cni.errors import CniError, ErrorCode
from weave.runtimes.secondary.pods import AGENT_TIMEOUT_S, TABLE, USED, PodNetworkSelectionStore

ARGS = {"K8S_POD_NAMESPACE": "shop", "K8S_POD_NAME": "web", "K8S_POD_UID": "1-2"}
LAN = {"interface": "net1", "configuration": {"name": "lan", "type": "macvlan"}}
WEB = {"pod": "shop/web", "uid": "1-2"}


async def report(pods: PodNetworkSelectionStore, *changed: object, used: bool = True, **more: object) -> bool:
    return await pods.apply_agent_update(json.dumps({"changed": changed, "used": used, **more}).encode())


async def took_s(pods: PodNetworkSelectionStore, args: dict[str, str], count: int) -> float:
    started = trio.current_time()
    assert len((await pods.wait_for_selection(args)).interfaces) == count
    return trio.current_time() - started


async def _report_later(pods: PodNetworkSelectionStore) -> None:
    await trio.sleep(0.1)
    await report(pods, {**WEB, "own": {"mtu": 1400}}, used=False)


async def test_no_pod_waits_for_an_agent_when_no_networks_are_in_use(autojump_clock: MockClock) -> None:
    pods = PodNetworkSelectionStore(MemoryStore())
    assert await took_s(pods, ARGS, 0) == 0
    await report(pods, used=False, begins=True, ends=True)
    assert await took_s(pods, {**ARGS, "K8S_POD_UID": "a" * 32}, 0) == 0, "a static pod"


async def test_the_first_pod_with_an_annotation_waits_for_it_too(autojump_clock: MockClock) -> None:
    pods = PodNetworkSelectionStore(MemoryStore())
    await report(pods, used=False, begins=True, ends=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_report_later, pods)
        assert (await pods.wait_for_selection(ARGS)).cni_overrides == {"mtu": 1400}
    assert await took_s(pods, {**ARGS, "K8S_POD_NAME": "unknown"}, 0) == AGENT_TIMEOUT_S, "it starts in any case"


async def test_a_known_pod_gets_its_interfaces_at_once(autojump_clock: MockClock) -> None:
    pods = PodNetworkSelectionStore(MemoryStore())
    assert await report(pods, {**WEB, "interfaces": [LAN]}, begins=True, ends=True)
    assert await took_s(pods, ARGS, 1) == 0
    assert await took_s(pods, {}, 0) == 0, "not a pod"
    assert await report(pods, WEB)
    assert await took_s(pods, ARGS, 0) == 0
    await report(pods, gone=["shop/web"])
    with pytest.raises(CniError):
        await pods.wait_for_selection(ARGS)


async def test_an_unknown_pod_waits_for_the_agent(autojump_clock: MockClock) -> None:
    pods = PodNetworkSelectionStore(MemoryStore())
    await report(pods, {**WEB, "uid": "an-earlier-one"}, begins=True, ends=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(took_s, pods, ARGS, 1)
        await trio.sleep(AGENT_TIMEOUT_S / 2)
        await report(pods, {**WEB, "problem": "there is no definition yet"})
        await trio.sleep(AGENT_TIMEOUT_S / 4)
        await report(pods, {**WEB, "interfaces": [LAN]})


async def test_a_pod_that_stays_unknown_is_tried_again_later_unless_it_is_static(autojump_clock: MockClock) -> None:
    pods = PodNetworkSelectionStore(MemoryStore())
    await report(pods, begins=True, ends=True)
    with pytest.raises(CniError, match="pod shop/web") as caught:
        await pods.wait_for_selection(ARGS)
    assert caught.value.code == ErrorCode.TRY_AGAIN
    assert await took_s(pods, {**ARGS, "K8S_POD_UID": "0123456789abcdef"}, 0) == AGENT_TIMEOUT_S


async def test_a_problem_is_reported_when_it_stays(autojump_clock: MockClock) -> None:
    pods = PodNetworkSelectionStore(MemoryStore())
    await report(pods, {**WEB, "problem": "there is no definition"}, used=False, begins=True, ends=True)
    with pytest.raises(CniError, match="there is no definition"):
        await pods.wait_for_selection(ARGS)


async def test_a_restarted_router_requests_a_resync_and_remembers_that_networks_are_in_use(
    autojump_clock: MockClock,
) -> None:
    store = MemoryStore()
    await report(PodNetworkSelectionStore(store), WEB, begins=True, ends=True)
    again = PodNetworkSelectionStore(store)
    await again.load_stored_selections()
    assert not await report(again, WEB), "there may be more pods"
    with pytest.raises(CniError):
        await again.wait_for_selection({**ARGS, "K8S_POD_NAME": "db"})
    assert not await report(again, WEB, begins=True)
    assert await report(again, {"pod": "shop/db", "uid": "3-4"}, ends=True)
    assert await took_s(again, {**ARGS, "K8S_POD_NAME": "db", "K8S_POD_UID": "3-4"}, 0) == 0


async def restarted(store: MemoryStore) -> PodNetworkSelectionStore:
    pods = PodNetworkSelectionStore(store, "n1", expects_agent=True)
    await pods.load_stored_selections()
    return pods


async def test_only_static_pods_start_before_the_first_update_of_an_expected_agent(autojump_clock: MockClock) -> None:
    pods = await restarted(MemoryStore())
    for uid in ("1-2", ""):
        with pytest.raises(CniError, match="has not reported"):
            await pods.wait_for_selection({**ARGS, "K8S_POD_UID": uid})
    await took_s(pods, {**ARGS, "K8S_POD_UID": "a" * 32}, 0)
    await took_s(pods, {**ARGS, "K8S_POD_NAME": "etcd-n1", "K8S_POD_UID": ""}, 0)


async def test_reported_pods_start_after_a_restart_without_the_agent(autojump_clock: MockClock) -> None:
    store = MemoryStore()
    await report(await restarted(store), {**WEB, "own": {"mtu": 1400}}, {"pod": "shop/db", "uid": "3-4"})
    pods = await restarted(store)
    assert (await pods.wait_for_selection(ARGS)).cni_overrides == {"mtu": 1400}
    assert await took_s(pods, {**ARGS, "K8S_POD_NAME": "db", "K8S_POD_UID": "3-4"}, 0) == 0
    assert await took_s(pods, {**ARGS, "K8S_POD_UID": ""}, 0) == AGENT_TIMEOUT_S, "the pod may have been recreated"


async def test_a_full_sync_deletes_the_stored_selections_of_deleted_pods() -> None:
    store = MemoryStore()
    await report(await restarted(store), WEB)
    await report(await restarted(store), begins=True, ends=True)
    assert list(await store.read(TABLE)) == [USED]
