"""Who watches learns of every change, and of those that came before it asked."""

import trio
import trio.testing

from weave.controllers.change_counter import GenerationCounter


async def _watch(generations: GenerationCounter, after: int | None, seen: list[int]) -> None:
    seen.append(await generations.wait_for_change(after))


def test_a_watch_returns_immediately_for_a_stale_generation_and_otherwise_on_change() -> None:
    async def scenario() -> list[int]:
        generations, seen = GenerationCounter(5), list[int]()
        seen.append(await generations.wait_for_change(None))
        seen.append(await generations.wait_for_change(4))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_watch, generations, 5, seen)
            await trio.testing.wait_all_tasks_blocked()
            assert len(seen) == 2
            generations.increment()
            generations.increment()
        return seen

    assert trio.run(scenario) == [5, 5, 7]
