"""A generation counter for long polling.

A client passes the last generation that it received, so it also notices a change between two requests.
"""

import trio


class GenerationCounter:
    """A generation counter that long-polling clients can wait on."""

    def __init__(self, first: int) -> None:
        self._generation = first
        self._change_event = trio.Event()

    @property
    def generation(self) -> int:
        """Return the current generation."""
        return self._generation

    def increment(self) -> None:
        """Increment the generation."""
        self._generation += 1
        self._change_event.set()
        self._change_event = trio.Event()

    async def wait_for_change(self, generation: int | None) -> int:
        """Return the current generation as soon as it differs from `generation`."""
        while self._generation == generation:
            await self._change_event.wait()
        return self._generation
