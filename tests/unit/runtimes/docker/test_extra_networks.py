"""Containers of Docker are connected to the networks of their label, each time they start."""

import json
import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from store import MemoryStore
from tests.unit.runtimes.docker.cached import cache_of
from weave.cni.extra import SecondaryInterfaceSpec, read_secondary_interface
from weave.cni.reading import JsonFields
from weave.controllers.containers.ips.leases import read_netns_inode
from weave.runtimes.docker.containers.container import DockerContainer, Inspection, parse_container
from weave.runtimes.docker.extra_networks import LABEL, TABLE, DockerSecondaryNetworks
from weave.runtimes.secondary.records import ContainerCniContext, SecondaryInterfaceRecord

CONTAINER = "c0ffee12" * 8


def running(label: str | None) -> DockerContainer:
    return parse_container({"Id": CONTAINER, "Labels": None if label is None else {LABEL: label}}, Inspection(pid=1))


class FakeExtras:
    """Interfaces of containers that never end."""

    def __init__(self) -> None:
        self.made: list[SecondaryInterfaceRecord] = []

    def records(self) -> Sequence[SecondaryInterfaceRecord]:
        return self.made

    async def add(self, place: ContainerCniContext, desired: Sequence[SecondaryInterfaceSpec]) -> None:
        self.made += [SecondaryInterfaceRecord(place, extra, read_netns_inode(place.netns), 1) for extra in desired]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    for name in ("lan", "san"):
        (tmp_path / f"{name}.conf").write_text(json.dumps({"name": name, "type": "macvlan"}))
    (tmp_path / "broken.conf").write_text("{")
    return tmp_path


async def start(directory: Path, label: str | None) -> FakeExtras:
    """Start the container, then have the daemon answer again."""
    extras, cache = FakeExtras(), cache_of(None)
    DockerSecondaryNetworks(MemoryStore(), cache, extras, directory)  # type: ignore[arg-type]
    await cache.on_renamed(running(label))
    assert extras.made == []
    await cache.on_started(running(label))
    await cache.on_started(running(label))
    return extras


async def test_label_selects_networks_once(directory: Path) -> None:
    made = (await start(directory, "lan@cam0, san")).made
    assert [(record.cni_context.container, record.spec.interface, record.spec.network) for record in made] == [
        (CONTAINER, "cam0", "lan"),
        (CONTAINER, "net2", "san"),
    ]
    assert (await start(directory, None)).made == []


@pytest.mark.parametrize(
    ("label", "fragment"),
    [
        ("wan", "network wan is not defined"),
        ("shop/lan", "shop/lan"),
        ("lan@a/b", "interface name"),
        ("[{", "not valid JSON"),
    ],
)
async def test_mistake_is_logged(directory: Path, label: str, fragment: str, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        assert (await start(directory, label)).made == []
    assert fragment in str(caplog.records[0].__dict__)


async def test_what_was_attached_by_hand_returns_until_it_is_detached(directory: Path) -> None:
    extra = read_secondary_interface(
        JsonFields({"interface": "net1", "configuration": {"name": "lan", "type": "macvlan"}})
    )

    async def started(store: MemoryStore, extras: FakeExtras) -> Any:
        made: Any = DockerSecondaryNetworks(store, cache := cache_of(None), extras, directory)  # type: ignore[arg-type]
        await made.load_stored_interfaces()
        await cache.on_started(running(None))
        return made

    store, extras = MemoryStore(), FakeExtras()
    secondary_networks = await started(store, extras)
    for container in (CONTAINER, "blue"):
        await secondary_networks.handle_attach(
            SecondaryInterfaceRecord(ContainerCniContext(container, ""), extra, "", 1)
        )
    extras = FakeExtras()
    secondary_networks = await started(store, extras)
    assert [record.key for record in extras.made] == [(CONTAINER, "net1")]
    await secondary_networks.handle_detach(CONTAINER)
    assert len(await store.read(TABLE)) == 1, "it has the interface"
    extras.made.clear()
    await secondary_networks.handle_detach(CONTAINER)
    assert await store.read(TABLE) == {}
