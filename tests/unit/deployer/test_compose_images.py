"""Which content an image's name gets, which layers are sent, and which images are removed."""

import gzip
import io
import json
import tarfile
from tempfile import TemporaryFile

import pytest

from tests.unit.deployer.memory_hosts import MemoryWorld, build_release, hash_service, service
from weave.deployer.compose.images import transfer
from weave.deployer.compose.images.archive import Archive, count_common_layers
from weave.deployer.compose.images.builder import select_builders
from weave.deployer.compose.images.pins import Pin, canonicalize, parse_image, unify_images, with_pins
from weave.deployer.compose.images.pruning import list_unneeded
from weave.deployer.compose.images.resolver import ImageRequest, Send, plan_images
from weave.deployer.compose.project import Project, require_deployable
from weave.deployer.compose.state import Container, HostState, Image, LedgerEntry
from weave.errors import EnvironmentFailure, LocalError

WEB = service()
BOTH = {"a": {"web": WEB}, "b": {"web": WEB}}
PULL = ImageRequest(pulls=True)


@pytest.fixture
def memory() -> MemoryWorld:
    world = MemoryWorld()
    world.published["app"] = "1"
    return world


def load(memory: MemoryWorld, **versions: str) -> None:
    """Move the tag `app` by `docker load`, so no registry has the content."""
    for host, version in versions.items():
        memory.hosts[host].images |= dict.fromkeys((version, "app:latest"), Image(version, content=version))


def deploy_without_pins(memory: MemoryWorld, **versions: str) -> None:
    """Leave the hosts as 3.1.0 does."""
    load(memory, **versions)
    for name, version in versions.items():
        host = memory.hosts[name]
        host.releases[0] = build_release({"web": WEB})
        host.record = json.dumps({"services": {}, "hosts": [], "copied": []})
        host.containers["web"] = Container(
            name, "web", uptime_s=60, image="app", image_id=version, config_hash=hash_service(WEB)
        )


def test_a_further_host_gets_the_pinned_version_whatever_its_own_tag(memory: MemoryWorld) -> None:
    memory.up({"a": {"web": WEB}})
    memory.published["app"] = "2"
    load(memory, b="0")
    for _ in range(2):
        memory.up({"a": {}, "b": {"web": WEB}})
        assert memory.images_of("web") == ["1"]


def test_a_version_that_a_host_cannot_get_is_refused(memory: MemoryWorld) -> None:
    load(memory, a="1", b="2")
    memory.up({"a": {"web": WEB}})
    with pytest.raises(LocalError, match=r"b cannot get the version of app:latest .*--pull"):
        memory.up({"a": {"web": WEB}, "b": {"worker": service(image="docker.io/library/app:latest")}})


@pytest.mark.parametrize(
    ("images", "policy", "expected"), [(ImageRequest(), "missing", "1"), (PULL, "missing", "2"), (PULL, "never", "1")]
)
def test_only_a_requested_pull_updates(memory: MemoryWorld, images: ImageRequest, policy: str, expected: str) -> None:
    memory.up(BOTH)
    memory.published["app"], memory.images = "2", images
    memory.up({host: {"web": service(pull_policy=policy)} for host in "ab"})
    assert memory.images_of("web") == [expected, expected]


def test_a_rollback_survives_a_tag_that_is_always_pulled(memory: MemoryWorld) -> None:
    for version in "122":
        memory.published["app"] = version
        memory.up({"a": {"web": service(pull_policy="always")}})
        assert memory.images_of("web") == [version]
    memory.rollback("a")
    assert memory.images_of("web") == ["1"]


def test_a_tag_counts_as_moved_once_all_hosts_agree_and_a_rollback_lasts(memory: MemoryWorld) -> None:
    memory.up(BOTH)
    load(memory, a="2")
    assert (memory.up(BOTH), "--pull" in memory.output[1]) == ([], True)
    load(memory, b="2")
    memory.up(BOTH)
    assert memory.images_of("web") == ["2", "2"]
    memory.rollback("a", "b")
    assert (memory.up(BOTH), memory.images_of("web")) == ([], ["1", "1"])


def test_a_failed_update_is_not_undone_by_a_plain_up(memory: MemoryWorld) -> None:
    layout = {"a": {"db": service("rows:/data")}}
    memory.up(layout)
    memory.published["app"] = "crash"
    for memory.images in (PULL, ImageRequest()):
        with pytest.raises(EnvironmentFailure, match="db has exited"):
            memory.up(layout)


def test_an_update_of_one_service_reaches_the_others_at_the_next_up(memory: MemoryWorld) -> None:
    layout = {"a": {"web": WEB, "worker": WEB}}
    memory.up(layout)
    load(memory, a="2")
    assert (memory.up(layout, "web"), memory.up(layout)) == (["a: start web"], ["a: start worker"])


def test_adoption_pins_what_runs(memory: MemoryWorld) -> None:
    deploy_without_pins(memory, a="0", b="0")
    load(memory, a="2", b="2")
    assert (memory.up(BOTH), memory.up(BOTH)) == ([], [])


def test_hosts_that_differ_need_a_pull_and_roll_back_to_what_they_ran(memory: MemoryWorld) -> None:
    deploy_without_pins(memory, a="x", b="y")
    with pytest.raises(LocalError, match=r"app:latest \(x on a, y on b\).*--pull"):
        memory.up(BOTH)
    memory.images = PULL
    memory.up(BOTH)
    assert memory.images_of("web") == ["1", "1"]
    memory.rollback("a", "b")
    assert memory.images_of("web") == ["x", "y"]


def test_each_platform_gets_its_own_build_and_an_equal_image_is_not_sent() -> None:
    built = {("app:latest", platform): Image(platform, content=platform) for platform in ("amd64", "arm64")}
    states = {
        "a": HostState({}, "/srv", platform="amd64", images={"own": Image("own", content="amd64")}),
        "b": HostState({}, "/srv", platform="arm64"),
    }
    plan = plan_images("shop", ImageRequest(built=built), dict.fromkeys("ab", build_release({"web": WEB})), states, ())
    tag, send = plan.steps
    assert ((tag.host, tag.source), (send.host, send.image.id)) == (("a", "own"), ("b", "arm64"))


def test_an_image_with_two_names_is_sent_once() -> None:
    built = {(name, "amd64"): Image("id", content="same") for name in ("app:latest", "worker:latest")}
    releases = {"a": build_release({"web": WEB, "worker": service(image="worker")})}
    plan = plan_images("shop", ImageRequest(built=built), releases, {"a": HostState({}, "/srv", platform="amd64")}, ())
    send, tag = plan.steps
    assert (type(send), tag.source, tag.pin.name) == (Send, send.pin.tag, "worker:latest")


def test_a_selected_service_needs_the_build_of_its_image() -> None:
    services = {"web": {"build": {}, "image": "app"}, "worker": {"image": "app:latest"}, "api": {"build": {}}}
    project = Project({"name": "shop", "services": services}, {"a": tuple(services)})
    assert select_builders(project, ["worker"]) == {"app:latest": "web"}
    assert select_builders(project, []) == {"app:latest": "web", "shop-api:latest": "api"}
    with pytest.raises(LocalError, match="api has no `image`, which --no-build needs"):
        require_deployable(project, builds=False)


@pytest.mark.parametrize(
    ("reference", "canonical"),
    [
        ("docker.io/library/nginx", "nginx:latest"),
        ("docker.io/library/a/b:1", "library/a/b:1"),
        ("host:5000/library/app", "host:5000/library/app:latest"),
        ("app:1@sha256:ab", "app@sha256:ab"),
    ],
)
def test_canonical_names(reference: str, canonical: str) -> None:
    assert canonicalize(reference) == canonical


def test_the_content_ignores_the_id_and_the_empty_keys_of_older_dockers() -> None:
    def hash_image(image_id: str, **config: object) -> str:
        return parse_image({"Id": image_id, "RootFS": {"Layers": ["l"]}, "Config": config}).content

    assert hash_image("a", Cmd=["x"], User="", Hostname="h") == hash_image("b", Cmd=["x"]) != hash_image("b", Cmd=["y"])


def test_an_image_with_hidden_layers_is_known_by_its_digest_and_its_containers() -> None:
    row = {"Id": "classic", "RepoDigests": ["app@sha256:1"], "RootFS": {"Layers": ["l"]}}
    visible, hidden = parse_image(row), parse_image(row | {"Id": "sha256:1", "RootFS": {}})
    container = Container("id", "web", image_id=hidden.id, declared_volumes=frozenset({"/data"}))
    states = {
        "a": HostState({}, "/srv", images={"app": visible}),
        "b": HostState({}, "/srv", images={"app": hidden}, containers=[container]),
    }
    assert unify_images(states)["b"]["app"] == hidden._replace(content=visible.content, volumes={"/data"})
    assert parse_image({"Id": "other"}).content != hidden.content


@pytest.mark.parametrize(
    ("needed", "expected"),
    [
        ("pulled", {"app:sent": True, "app:own": False}),
        ("own", {"app:sent": True, "app:pulled": True, "app:latest": True}),
        (None, {"app:sent": True, "app:own": False, "app:pulled": False}),
    ],
)
def test_only_an_image_that_weave_has_brought_goes_with_its_references(needed: str | None, expected: dict) -> None:
    ledger = [LedgerEntry(name, f"app:{name}", True, name == "sent") for name in ("sent", "own", "pulled")]
    ledger.append(LedgerEntry("pulled", "app:latest", is_pin=False, is_brought=True))
    images = {entry.id: Image(entry.id, content=entry.id, references=(entry.reference,)) for entry in ledger}
    state = HostState({}, "/srv", ledger=ledger, images=images | {row.reference: images[row.id] for row in ledger})
    releases = [with_pins(build_release({"web": WEB}), {"web": Pin(f"app:{needed}", "app:latest")})] if needed else []
    assert {entry.reference: entry.is_brought for entry in list_unneeded(state, releases)} == expected


@pytest.fixture
def file():
    with TemporaryFile() as temporary:
        yield temporary


def save(file, layers: str, present: str) -> Archive:
    with tarfile.open(fileobj=file, mode="w") as archive:
        manifest = json.dumps([{"Layers": list(layers)}]).encode()
        for name, content in {**dict.fromkeys(present, bytes(70_001)), "manifest.json": manifest}.items():
            header = tarfile.TarInfo(name)
            header.size = len(content)
            archive.addfile(header, io.BytesIO(content))
    file.flush()
    return Archive("app", file, len(layers))


def list_members(chunks) -> str:
    with tarfile.open(fileobj=io.BytesIO(gzip.decompress(b"".join(chunks)))) as archive:
        return "".join(archive.getnames()).removesuffix("manifest.json")


@pytest.mark.parametrize(("on_host", "sent"), [([], "abc"), (["xb"], "abc"), (["a", "abx"], "ac"), (["abcad"], "")])
def test_only_a_common_prefix_of_layers_is_omitted(file, on_host: list[str], sent: str) -> None:
    assert list_members(save(file, "abca", "abc").stream(count_common_layers("abca", on_host))) == sent


def test_an_archive_that_lacks_a_layer_is_refused(file) -> None:
    with pytest.raises(EnvironmentFailure, match="cannot export all layers of app"):
        save(file, "ab", "b")


def test_a_host_that_rejects_a_partial_archive_gets_all_layers(file, memory: MemoryWorld) -> None:
    host, received = memory.hosts["a"], []

    def pipe(*_arguments: str, stdin) -> list[bytes]:
        received.append(list_members(stdin))
        return [] if "a" in received[-1] else [b"rejected: content digest not found"]

    host.run_step, host.pipe = lambda *_arguments: '["a"]', pipe
    step = Send("a", Image("id", layers=("a", "b")), Pin("app:pin", "app:latest"), "linux/amd64")
    transfer._send(host, step, save(file, "ab", "ab"))
    assert received == ["b", "ab"]
