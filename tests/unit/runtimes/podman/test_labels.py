"""The labels of Podman's containers come from Podman's database, and fail closed while they are unknown."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import pytest

from tests.unit.controllers.host import FakeHost, fake_host
from tests.unit.runtimes.podman.fake_podman import DEFAULT_DATABASE, add_process, store_config
from weave.api.address_request import DynamicIpRequest
from weave.api.control import AttachSpec
from weave.errors import EnvironmentFailure
from weave.model.containers.labels import MAX_LABELS, Labels
from weave.runtimes.podman.database import PodmanContainer, read_containers
from weave.runtimes.podman.identity import is_podman_cni_container
from weave.runtimes.podman.labels import NOT_FOUND, UNKNOWN, ContainerFinder, PodmanLabelController, UnusableLabels

ID = "c0ffee00" * 8
APP = {"app": "db"}


async def attach(host: FakeHost, directory: Path, labels: Labels, network: str = "podman/mesh") -> None:
    netns = directory / "netns-1"
    netns.touch()
    await host.containers.attach(AttachSpec(ID, netns, "eth0", (DynamicIpRequest(),), labels=labels, network=network))


def labels_of(host: FakeHost) -> Mapping[str, str]:
    [attachment] = host.containers.attachments()
    return attachment.labels


@pytest.mark.parametrize(
    ("argv", "database"),
    [
        (("podman", "run"), DEFAULT_DATABASE),
        (("podman", "--root=/data", "run"), "data/db.sql"),
        (("podman", "--root", "/data", "run"), "data/db.sql"),
        (("podman", "--transient-store", "run"), "run/containers/storage/db.sql"),
        (("conmon", "--exit-command-arg", "--root", "--exit-command-arg", "/data"), "data/db.sql"),
        (("podman", "run"), "configured/db.sql"),
    ],
)
def test_the_database_is_found_through_a_process(argv: tuple[str, ...], database: str, tmp_path: Path) -> None:
    root = add_process(tmp_path, 7, *argv)
    (root / "etc/containers").mkdir(parents=True)
    (root / "etc/containers/storage.conf").write_text('[storage]\ngraphroot = "/configured"\n')
    store_config(root / database, ID, labels=APP)
    assert ContainerFinder(tmp_path).find([ID]) == {ID: PodmanContainer("web", APP)}


def test_the_processes_of_other_users_and_of_containers_are_ignored(tmp_path: Path) -> None:
    store_config(add_process(tmp_path, 7, "podman", uid=1000) / DEFAULT_DATABASE, ID, labels=APP)
    store_config(add_process(tmp_path, 8, "podman", pid_namespace="pid:[2]") / DEFAULT_DATABASE, ID, labels=APP)
    assert ContainerFinder(tmp_path).find([ID]) == {ID: UnusableLabels(NOT_FOUND)}


@pytest.mark.parametrize(
    ("labels", "reason"), [(["app"], "unknown format"), ({f"l{n}": "" for n in range(MAX_LABELS + 1)}, "the limit is")]
)
def test_unusable_labels_are_unknown(labels: object, reason: str, tmp_path: Path) -> None:
    store_config(add_process(tmp_path, 7, "podman") / DEFAULT_DATABASE, ID, labels=labels)
    assert reason in str(ContainerFinder(tmp_path).find([ID])[ID])


def test_only_podman_is_asked_for_the_labels_of_a_cni_container() -> None:
    assert is_podman_cni_container(ID, Path("/run/netns/netns-5f0c"))
    assert not is_podman_cni_container(ID, Path("/var/run/netns/cni-5f0c"))
    assert not is_podman_cni_container("buildah-buildah42", Path("/run/netns/netns-5f0c"))


@pytest.mark.parametrize("network", ["podman/mesh", "cni"])
async def test_unknown_labels_fail_closed_until_the_database_is_readable(network: str, tmp_path: Path) -> None:
    database = add_process(tmp_path, 7, "podman") / DEFAULT_DATABASE
    async with fake_host() as host:
        controller = PodmanLabelController(host.containers, tmp_path)
        await attach(host, tmp_path, await controller.read_labels(ID), network)
        with pytest.raises(EnvironmentFailure, match="no database"):
            await controller.reconciler.reconcile_now()
        assert labels_of(host) == {**UNKNOWN, "weave.allow": "", "weave.egress": ""}
        assert [finding.code for finding in host.containers.recovery.warnings()] == ["labels-unknown"]
        store_config(database, ID, labels=None)
        await controller.reconciler.reconcile_now()
        assert labels_of(host) == {}


@pytest.mark.parametrize(("network", "stored"), [("podman/mesh", {}), ("cni", {"zone": "a"})])
async def test_a_container_of_an_earlier_release_gets_its_labels(network: str, stored: Labels, tmp_path: Path) -> None:
    labels = {**APP, "org.opencontainers.image.version": "1", "summary": "not a label value"}
    store_config(add_process(tmp_path, 7, "conmon") / DEFAULT_DATABASE, ID, labels=labels)
    async with fake_host() as host:
        await attach(host, tmp_path, stored, network)
        await PodmanLabelController(host.containers, tmp_path).reconciler.reconcile_now()
        assert labels_of(host) == {**APP, **stored}


@pytest.mark.parametrize(("stored", "expected"), [({}, UNKNOWN), (APP, APP)])
async def test_a_restart_without_the_database_keeps_only_labels_from_podman(
    stored: Labels, expected: Labels, tmp_path: Path
) -> None:
    async with fake_host() as host:
        await attach(host, tmp_path, stored)
        with pytest.raises(EnvironmentFailure):
            await PodmanLabelController(host.containers, tmp_path).reconciler.reconcile_now()
        assert labels_of(host) == expected


async def test_a_pod_has_the_labels_of_the_containers_in_its_network_namespace(tmp_path: Path) -> None:
    database = add_process(tmp_path, 7, "conmon") / DEFAULT_DATABASE
    store_config(database, "p", table="PodConfig", labels={"tier": "pod"})
    store_config(database, ID, pod="p", pause=True)
    async with fake_host() as host:
        controller = PodmanLabelController(host.containers, tmp_path)
        await attach(host, tmp_path, await controller.read_labels(ID))
        assert labels_of(host) == {"tier": "pod"}
        store_config(database, "b", pod="p", netNsCtr=ID, createdTime="2", labels={"app": "new", "b": "1"})
        store_config(database, "a", pod="p", netNsCtr=ID, createdTime="1", labels={"app": "old", "tier": "a"})
        store_config(database, "own netns", pod="p", labels={"c": "1", "padding": "x" * 5000})
        await controller.reconciler.reconcile_now()
        assert labels_of(host) == {"tier": "pod", "app": "old", "b": "1"}
        assert read_containers(database, [ID])[ID].pod_labels == {"tier": "pod"}


@pytest.mark.parametrize(
    "labels", [{"weave.alow": "web"}, {"weave.allow": "web", **{f"l{n}": "" for n in range(MAX_LABELS)}}]
)
async def test_a_pod_is_closed_by_a_new_member_whose_label_cannot_be_enforced(labels: Labels, tmp_path: Path) -> None:
    database = add_process(tmp_path, 7, "conmon") / DEFAULT_DATABASE
    store_config(database, "p", table="PodConfig", labels={})
    store_config(database, ID, pod="p", pause=True)
    async with fake_host() as host:
        controller = PodmanLabelController(host.containers, tmp_path)
        await attach(host, tmp_path, await controller.read_labels(ID))
        for member, member_labels in (("db", labels), ("later", {"padding": "x" * 5000})):
            store_config(database, member, pod="p", netNsCtr=ID, labels=member_labels)
            with suppress(EnvironmentFailure):  # the labels exceed the limit
                await controller.reconciler.reconcile_now()
            assert labels_of(host)["weave.allow"] == ""
            assert "weave.egress" not in labels_of(host)


@pytest.mark.parametrize("has_restarted", [False, True])
async def test_a_misspelt_label_closes_a_container_from_its_next_start(has_restarted: bool, tmp_path: Path) -> None:
    store_config(add_process(tmp_path, 7, "conmon") / DEFAULT_DATABASE, ID, labels={"weave.alow": "web"})
    async with fake_host() as host:
        at_start = await PodmanLabelController(host.containers, tmp_path).read_labels(ID)
        await attach(host, tmp_path, at_start if has_restarted else {"weave.alow": "web"})
        await PodmanLabelController(host.containers, tmp_path).reconciler.reconcile_now()
        assert labels_of(host).get("weave.allow") == ("" if has_restarted else None)
