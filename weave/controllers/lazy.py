"""Start a feature only when the host uses it. `LazyFeature` also imports the feature only then.

The feature is loaded at the router's start, if a previous router process has left state of the feature, or else by the
first request. Its components then join the router's registry, and stay there.

A late import is unsafe after an upgrade of the package, because it would mix two versions. So it is refused.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Protocol

import trio

from weave.api.errors import RouterNotReady
from weave.controllers.component import Component, ComponentRegistry, restore_component_states, start_component_tasks
from weave.logs import fields
from weave.system.daemon.imports import is_package_replaced
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.router")


@contextmanager
def late_import(name: str) -> Iterator[None]:
    """Guard the import of a feature; raise `RouterNotReady` if the package was upgraded, or if the import fails."""
    if is_package_replaced():
        raise RouterNotReady(f"cannot load {name}: weave was upgraded while this router ran; run `weave restart`")
    try:
        yield
    except Exception as exc:  # a supervisor: the modules of an incomplete package can raise any error
        log.debug("cannot load a feature", exc_info=True, extra=fields(feature=name))
        raise RouterNotReady(f"cannot load {name}: {exc}; reinstall weave, and run `weave restart`") from exc


class HasComponents(Protocol):
    """A loaded feature."""

    @property
    def components(self) -> Sequence[Component]:
        """Return the feature's components in start-up order. They have no API operations and no capabilities."""


class OnDemandFeature[F: HasComponents]:
    """Constructs an imported feature at its first use, and runs its tasks."""

    def __init__(
        self,
        name: str,
        build: Callable[[], F],
        registry: ComponentRegistry,
        *,
        has_previous_state: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        """`build` constructs the feature. `has_previous_state` is called once, at the router's start."""
        self.loaded: F | None = None
        self.component = Component(name=name, restore_state=self._restore_state, tasks=(self._run,))
        self._build = build
        self._registry = registry
        self._has_previous_state = has_previous_state
        self._is_restored = False
        self._is_loaded = trio.Event()
        self._has_started = trio.Event()

    def load(self) -> F:
        """Return the feature, whose tasks may not run yet."""
        if self.loaded is None:
            self.loaded = self._construct()
            for component in self.loaded.components:
                self._registry.add(component)
            self._is_loaded.set()
        return self.loaded

    async def start(self) -> F:
        """Load the feature, and return it once its tasks run."""
        feature = self.load()
        await self._has_started.wait()
        return feature

    async def _restore_state(self) -> None:
        if self._has_previous_state is not None and await self._has_previous_state():
            with suppress(RouterNotReady):  # `LazyFeature` retries, and reports the error
                self.load()
        if self.loaded is not None:
            await restore_component_states(self.loaded.components)
            self._is_restored = True

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the feature's tasks once it is loaded. The router's start waits for a feature that is already loaded."""
        if self.loaded is None:
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            await self._wait_until_loaded()
        components = self.load().components
        if not self._is_restored:
            await restore_component_states(components)
        async with trio.open_nursery() as nursery:
            await start_component_tasks(nursery, components)
            self._has_started.set()
            task_status.started()

    def _construct(self) -> F:
        return self._build()

    async def _wait_until_loaded(self) -> None:
        await self._is_loaded.wait()


class LazyFeature[F: HasComponents](OnDemandFeature[F]):
    """Imports a large feature at its first use. `load` raises `RouterNotReady` if the import is refused or fails."""

    def __init__(
        self,
        name: str,
        build: Callable[[], F],
        registry: ComponentRegistry,
        *,
        has_previous_state: Callable[[], Awaitable[bool]] | None = None,
        restart: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`restart` restarts the router if the feature is needed after an upgrade; its failures are retried."""
        super().__init__(name, build, registry, has_previous_state=has_previous_state)
        self._restart = restart
        self._is_needed = trio.Event()

    def _construct(self) -> F:
        self._is_needed.set()
        if self._restart is not None and is_package_replaced():
            raise RouterNotReady("weave was upgraded, and the router restarts to load the new version; try again")
        with late_import(self.component.name):
            return self._build()

    async def _wait_until_loaded(self) -> None:
        await self._is_needed.wait()
        if self.loaded is None:
            async with trio.open_nursery() as retries:
                impact = f"{self.component.name} is not available on this host"
                retries.start_soon(Reconciler("upgrade", self._load_or_restart, impact=impact).run)
                await self._is_loaded.wait()
                retries.cancel_scope.cancel()

    async def _load_or_restart(self) -> None:
        if self._restart is not None and is_package_replaced():
            await self._restart()
        else:
            self.load()
