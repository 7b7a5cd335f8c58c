"""What each host gets of a project that the real Compose has rendered."""

import hashlib
import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.unit.deployer.conftest import COMPOSE, COMPOSE_5, NEEDS_COMPOSE, install_compose, write
from weave.deployer.compose.files import copies
from weave.deployer.compose.files.copies import Bundler, Entry
from weave.deployer.compose.files.source import find_source
from weave.deployer.compose.project import Model, parse_project, require_deployable, select_active
from weave.deployer.compose.state import EMPTY, FILLED, Attributes, HostState, Record
from weave.errors import LocalError

pytestmark = NEEDS_COMPOSE


class Bundle(NamedTuple):
    model: Model
    copies: dict[str, Sequence[Entry]]

    @property
    def names(self) -> set[str]:
        return {header.name for entries in self.copies.values() for header, _ in entries}


def bundle(
    project: Path, hosts: str, services: str, rest: str = "", running: Sequence[str] = (), **state: Any
) -> dict[str, Bundle]:
    write(project / "compose.yaml", f"name: shop\nx-weave: {{hosts: {hosts}}}\nservices: {{{services}}}\n{rest}")
    source = find_source((), (), None)
    rendered = source.render()
    require_deployable(rendered)
    bundler = Bundler(source, rendered)
    active = select_active(rendered, running, (), rendered.placement)
    releases = {host: bundler.build(host, active, HostState({}, "/srv/shop", **state)) for host in rendered.placement}
    return {
        host: Bundle(release.model, {digest: bundler.copies[digest] for digest in release.digests})
        for host, release in releases.items()
    }


def test_hosts_have_the_order_of_the_last_file_that_lists_them(project: Path) -> None:
    write(project / "compose.override.yaml", "\ufeffx-weave:\r\n  hosts:\r\n    z: [web]\r\n    anna@a: []\r\n")
    assert list(bundle(project, "{anna@a: [], z: [web]}", "web: {image: i}")) == ["z", "anna@a"]


@pytest.mark.parametrize("compose", [COMPOSE, COMPOSE_5], ids=["2", "5"])
def test_an_env_file_may_be_in_the_home_directory(
    project: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, compose: Path
) -> None:
    install_compose(tmp_path, compose)
    monkeypatch.setenv("HOME", str(project / "home"))
    for name, text in {"home/a.env": "A=home\nB=home", "home/c.env": "C=home", "b.env": "B=own", ".env": "N=b"}.items():
        write(project / name, text)
    services = """web: {image: i, env_file: [~/a.env, "${N}.env", {path: ~/c.env, required: false}], scale: "${X:-1}"},
        job: {image: i, env_file: ~/c.env, profiles: [tools]}, plain: {image: i}"""
    rendered = bundle(project, "{a: [web, job, plain]}", services)["a"].model["services"]
    environments = {name: service.get("environment") for name, service in rendered.items()}
    assert environments == {"web": {"A": "home", "B": "own", "C": "home"}, "job": {"C": "home"}, "plain": None}


def test_a_file_that_adds_a_host_appends_it() -> None:
    """Compose 2.40 merges the extensions of several files, whereas 2.26 replaces them."""
    model = {"x-weave": {"hosts": {"a": [], "b": [], "z": []}}}
    assert list(parse_project(model, [["z", "b"], [], ["a", "z"]]).placement) == ["z", "b", "a"]


@pytest.mark.parametrize(
    ("hosts", "services", "message"),
    [
        ("[a]", "web: {image: i}", "should list the services of each host"),
        ("{a: web}", "web: {image: i}", "should be a list of services"),
        ("{<<: {a: [web]}}", "web: {image: i}", "order of the host 'a' is unknown"),
        ("{a: [wbe]}", "web: {image: i}", "did you mean `web`"),
        ("{a: [web]}", "web: {image: i}, db: {image: i}", "no host runs the service db"),
        ("{a: [web]}, build: laptop", "web: {build: .}", "x-weave.build should be `host`"),
        ("{a: [web]}", "web: {image: i, profiles: [p]}", "set COMPOSE_PROFILES=p"),
        ("{a: [web]}", "web: {image: i, depends_on: [db]}, db: {image: i, profiles: [p]}", "cannot render"),
        ("{b: [db], a: [web]}", "web: {image: i, network_mode: 'service:db'}, db: {image: i}", "within one host"),
        ("{b: [db], a: [web]}", "web: {image: i, volumes_from: ['db:ro']}, db: {image: i}", "within one host"),
        ("{a: [web]}", "web: {image: i, unknown: 1}", "cannot render"),
    ],
)
def test_refusals(project: Path, hosts: str, services: str, message: str) -> None:
    with pytest.raises(LocalError, match=message):
        bundle(project, hosts, services)


def test_a_host_file_has_local_dependencies_and_only_what_its_services_use(project: Path) -> None:
    write(project / ".env", "COMPOSE_PROFILES=p")
    services = (
        "web: {image: i, build: ., profiles: [p], depends_on: {cache: {condition: service_started}, "
        "db: {condition: service_started, required: false}}}, cache: {image: i, networks: [own]}, "
        "db: {image: i, volumes: ['rows:/rows']}"
    )
    model = bundle(project, "{a: [web, cache], b: [db]}", services, "networks: {own: {}}\nvolumes: {rows: {}}")[
        "a"
    ].model
    web = model["services"]["web"]
    assert (list(web["depends_on"]), web.keys() & {"build", "profiles"}, "volumes" in model) == (
        ["cache"],
        set(),
        False,
    )
    assert model["networks"].keys() == {"default", "own"}


def test_a_network_without_a_driver_gets_that_of_weave_also_on_one_host(project: Path) -> None:
    networks = "networks: {back: {}, lan: {driver: bridge}, proxy: {external: true}}"
    model = bundle(project, "{a: [web]}", "web: {image: i, networks: [back, lan, proxy]}", networks)["a"].model
    drivers = {key: network.get("driver") for key, network in model["networks"].items()}
    assert drivers == {"back": "weave", "lan": "bridge", "proxy": None}


def test_only_existing_read_only_paths_of_the_project_without_a_writer_are_copied(project: Path) -> None:
    for name in ("conf/a", "data/rows", "app/cache/a", "../outside", "tool/a"):
        write(project / name, "content")
    (project / "alias").symlink_to("data")
    (project / "escape").symlink_to("../outside")
    kept = ("./data", "./data/rows", "./app", "./alias", "./escape", "../outside", "./absent", ".", "./tool", "~/x")
    mounts = [f"{source}:/{number}:ro" for number, source in enumerate(("./conf", *kept))]
    services = (
        f"web: {{image: i, volumes: {mounts}}}, db: {{image: i, volumes: ['./data:/d', './app/cache:/c', '/:/host']}}, "
        "tool: {image: i, profiles: [p], volumes: ['./tool:/tool']}"
    )
    web = bundle(project, "{a: [web], b: [db, tool]}", services)["a"]
    copied, *others = (mount["source"] for mount in web.model["services"]["web"]["volumes"])
    assert (copied, tuple(others)) == (f"./.weave/files/{next(iter(web.copies))}", kept)


def list_refused_files(project: Path, services: str, rest: str) -> list[str]:
    with pytest.raises(LocalError, match="may have secrets of other hosts") as refusal:
        bundle(project, "{a: [web], b: [db]}", services, rest)
    return str(refusal.value).partition(" would get ")[2].partition(", which")[0].split(", ")


def test_a_directory_with_the_secrets_of_other_hosts_is_refused(project: Path) -> None:
    for name in (".env", "db.env", "db.key", "web.key", "index.html"):
        write(project / name, "A=b")
    services = (
        "web: {image: i, volumes: ['.:/www:ro'], secrets: [web]}, db: {image: i, env_file: db.env, secrets: [db]}"
    )
    secrets = "secrets: {db: {file: db.key}, web: {file: web.key}}"
    assert list_refused_files(project, services, secrets) == ["./.env", "./db.env", "./db.key"]
    assert "/db.key" in bundle(project, "{a: [web, db], b: []}", services, secrets)["a"].names


def test_a_host_gets_an_environment_file_that_it_mounts_by_name(project: Path) -> None:
    write(project / "app/web.env", "A=b")
    web = "web: {image: i, env_file: app/web.env, volumes: ['./app:/app:ro', './app/web.env:/app/web.env:ro']}"
    assert bundle(project, "{a: [web], b: [db]}", f"{web}, db: {{image: i}}")["a"].names == {"", "/web.env"}


def test_a_copy_omits_git_and_the_compose_files_also_on_one_host(project: Path) -> None:
    for name in (".env", ".git/config", "theme/.git", "theme/logo.png", "compose.override.yaml"):
        write(project / name, "{}" if name.endswith(".yaml") else "A=b")
    web = bundle(project, "{a: [web]}", "web: {image: i, volumes: ['.:/www:ro']}, tool: {image: i, profiles: [p]}")
    assert web["a"].names == {"", "/.env", "/theme", "/theme/logo.png"}


@pytest.mark.parametrize(
    ("source", "contents", "copied", "mounted"),
    [
        ("./conf", {"./conf": FILLED}, [], "./conf"),
        ("./conf", {"./conf": EMPTY}, [], "./conf"),
        ("${PWD}/conf", {"./conf": FILLED}, [], "./conf"),
        (".", {".": FILLED}, [], "."),
        ("./conf", {}, [], "a copy"),
        (".", {".": EMPTY}, [], "a copy"),
        ("./conf", {"./conf": FILLED}, ["/srv/shop/conf"], "a copy"),
    ],
)
def test_a_path_that_the_host_has_stays_the_mount_unless_a_copy_has_replaced_it(
    project: Path, monkeypatch: pytest.MonkeyPatch, source: str, contents: Model, copied: list[str], mounted: str
) -> None:
    monkeypatch.setenv("PWD", str(project))
    write(project / "conf/a", "content")
    services = f"web: {{image: i, volumes: ['{source}:/conf:ro']}}"
    web = bundle(project, "{a: [web]}", services, contents=contents, record=Record(copied=copied))["a"]
    (mount,) = web.model["services"]["web"]["volumes"]
    assert mount["source"].replace(f"./.weave/files/{next(iter(web.copies))}", "a copy") == mounted


@pytest.mark.parametrize(
    ("database", "rest"),
    [
        ("", "include: [db/compose.yaml]"),
        ("", "include: [{path: [db/compose.yaml], env_file: db/.env, project_directory: db}]"),
        ("", "include: ['${PART}/compose.yaml']"),
        ("db: {extends: {file: db/compose.yaml, service: db}}", ""),
    ],
)
def test_the_settings_of_referenced_files_count_as_secrets(project: Path, database: str, rest: str) -> None:
    write(project / ".env", "PART=db")
    write(project / "db/compose.yaml", "services: {db: {image: i, env_file: 'of-${PART}.env'}}")
    for name in ("db/.env", "db/of-db.env", "db/logo.png"):
        write(project / name, "A=b")
    services = f"web: {{image: i, volumes: ['./db:/www:ro']}}, {database}"
    assert list_refused_files(project, services, rest) == ["./db/.env", "./db/of-db.env"]
    assert bundle(project, "{a: [web, db]}", services, rest)["a"].names == {"", "/.env", "/of-db.env", "/logo.png"}


@pytest.mark.parametrize(
    ("include", "settings", "withheld"),
    [
        ("db/compose.yaml", {"db/.env": "NAME=inner"}, "inner"),
        ("db/compose.yaml", {"db/.env": "NAME=inner", ".env": "NAME=outer"}, "outer"),
        ("db/compose.yaml", {"db/.env": "NAME=${PREFIX}ner", ".env": "PREFIX=in"}, "inner"),
        ("{path: db/compose.yaml, env_file: names}", {"names": "NAME=inner"}, "inner"),
        ("all/compose.yaml", {"all/compose.yaml": "include: [../db/compose.yaml]", "all/.env": "NAME=outer"}, "outer"),
    ],
)
def test_the_env_file_that_compose_selects_in_an_included_project_counts_as_a_secret(
    project: Path, include: str, settings: dict[str, str], withheld: str
) -> None:
    write(project / "db/compose.yaml", "services: {db: {image: i, env_file: '${NAME}.env'}}")
    for name, text in {"db/inner.env": "FILE=inner", "db/outer.env": "FILE=outer", **settings}.items():
        write(project / name, text)
    web, rest = "web: {image: i, volumes: ['.:/www:ro']}", f"include: [{include}]"
    assert bundle(project, "{a: [web, db]}", web, rest)["a"].model["services"]["db"]["environment"] == {
        "FILE": withheld
    }
    assert {*list_refused_files(project, web, rest)} & {"./db/inner.env", "./db/outer.env"} == {f"./db/{withheld}.env"}


def test_a_secret_from_a_variable_that_is_not_utf_8_is_refused(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(os.environb, b"KEY", b"gr\xfc\xdfe")
    with pytest.raises(LocalError, match="KEY of a config or a secret is not UTF-8"):
        bundle(project, "{a: [web]}", "web: {image: i, secrets: [key]}", "secrets: {key: {environment: KEY}}")


def test_a_pipe_or_too_much_content_is_refused(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(project / "www/a", "12345")
    os.mkfifo(project / "www/b")
    for limit, message in ((5, "it is a socket, a pipe"), (4, "the read-only mounts exceed")):
        monkeypatch.setattr(copies, "MAX_BYTES", limit)
        with pytest.raises(LocalError, match=message):
            bundle(project, "{a: [web]}", "web: {image: i, volumes: ['./www:/www:ro']}")


def test_a_selection_of_files_in_the_env_file_is_not_ignored(project: Path) -> None:
    write(project / ".env", "COMPOSE_FILE=compose.yaml:production.yaml")
    with pytest.raises(LocalError, match="pass the files with -f"):
        bundle(project, "{a: [web]}", "web: {image: i}")


def test_an_env_file_is_relative_to_the_project_in_any_working_directory(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(project / "web.env", "ORIGIN=project")
    monkeypatch.chdir(write(project / "other/web.env", "ORIGIN=other").parent)
    web = bundle(project, "{a: [web]}", "web: {image: i, env_file: web.env}")["a"]
    assert web.model["services"]["web"]["environment"] == {"ORIGIN": "project"}


def test_a_profile_decides_whether_a_listed_service_starts_unless_it_runs(project: Path) -> None:
    services = (
        "web: {image: i}, cpu: {image: i, container_name: m, profiles: [c]}, "
        "gpu: {image: i, container_name: m, profiles: [g]}, debug: {image: i, env_file: absent, profiles: [d]}"
    )
    model = bundle(project, "{a: [web, cpu, gpu, debug]}", services, running=["cpu"])["a"].model
    profiles = {name: service.get("profiles") for name, service in model["services"].items()}
    assert profiles == {"web": None, "cpu": None, "gpu": ["g"]}
    with pytest.raises(LocalError, match=r"cannot render the service debug.*absent"):
        bundle(project, "{a: [web, debug]}", services, running=["debug"])


def test_a_tab_before_a_comment_and_a_repeated_anchor_are_accepted(project: Path) -> None:
    assert bundle(project, "{a: [web]}", "web: {image: i}", "x-a: &one 1\t# comment\nx-b: &one 2")["a"].model


@pytest.mark.parametrize(("content", "expected"), [("old", (70, 0o600)), ("new", (os.getuid(), 0o644))])
def test_a_copy_keeps_its_owner_and_mode_while_its_content_is_unchanged(
    project: Path, content: str, expected: tuple[int, int]
) -> None:
    write(project / "key", content)
    on_host = {"web:secrets/key": Attributes(hashlib.sha256(b"old").hexdigest(), 70, 70, 0o600)}
    web = bundle(
        project, "{a: [web]}", "web: {image: i, secrets: [key]}", "secrets: {key: {file: key}}", attributes=on_host
    )
    [[(header, _)]] = web["a"].copies.values()
    assert (header.uid, header.mode) == expected


UNUSUAL_SERVICE = """web: {
  image: i, ulimits: {core: 0}, mem_limit: 100m, memswap_limit: -1, devices: ["/dev/null:/dev/x"],
  security_opt: [seccomp=./profile.json], environment: [A==, B=<<, C=2001-01-01, D=0400, x-e=1],
  secrets: [{source: key, uid: "70", mode: 0400}], configs: [{source: text, mode: 0440}],
  volumes: ["./data:/data", {type: bind, source: /disk, target: /disk, bind: {create_host_path: false}}]}"""


@pytest.mark.parametrize(("operator", "host"), [(COMPOSE, COMPOSE_5), (COMPOSE_5, COMPOSE)], ids=["2-5", "5-2"])
def test_a_host_file_means_the_same_to_another_version_of_compose(
    project: Path, tmp_path: Path, operator: Path, host: Path
) -> None:
    def render(file: str) -> Model:
        argv = [host, "-p", "shop", "-f", file, "config", "--format=json"]
        return json.loads(subprocess.check_output(argv))["services"]["web"]

    install_compose(tmp_path, operator)
    write(project / "profile.json", "{}")
    write(project / ".env", "KEY=private")
    rest = "secrets: {key: {environment: KEY}}\nconfigs: {text: {content: a}}"
    web = bundle(project, "{a: [web]}", UNUSUAL_SERVICE, rest)["a"]
    write(project / "host.json", json.dumps(web.model))
    deployed, by_hand = render("host.json"), render("compose.yaml")
    for key in ("ulimits", "memswap_limit", "devices", "environment", "configs", "volumes"):
        assert deployed[key] == by_hand[key]
    headers = {content: header for [(header, content)] in web.copies.values()}
    assert (headers.keys(), headers[b"private"].uid, headers[b"private"].mode) == ({b"{}", b"private"}, 70, 0o400)
