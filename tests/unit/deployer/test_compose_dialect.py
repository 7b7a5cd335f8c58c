"""A host's Compose reads in its file what the operator has written, and weave names what it ignores."""

import json
import random
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.deploy import edits
from tests.unit.deployer.compose_schema import read_service_keys
from tests.unit.deployer.conftest import COMPOSE, COMPOSE_5, NEEDS_COMPOSE, install_compose, write
from weave.deployer.compose import support
from weave.deployer.compose.files import host_file
from weave.deployer.compose.files.dialect import format_model
from weave.deployer.compose.files.source import find_source
from weave.deployer.compose.images.builder import select_builders
from weave.deployer.compose.images.pins import Pin, with_pins
from weave.deployer.compose.project import Model, Project
from weave.deployer.compose.release import parse_release
from weave.errors import LocalError

pytestmark = NEEDS_COMPOSE
PIECES = (
    *("\n", "\r", "\t", " ", "    ", "a", "$", "${A}", "#", ": ", "- ", "|", "'", '"', "\\", "=", "<<", "~", "no"),
    *("0x00112233445566778899aabbccddeeff", "0b" + "1" * 70, "9" * 25, "0400", "1e3", "1_000", "12:30", "2001-01-01"),
    *("\x1b", "\x7f", "\x85", "\x9b", "\xa0", "\u2028", "\ufeff", "\uffff", "é", "😀"),
)
PIN = Pin("web:latest.weave.shop.0123", "web:latest")


def render(project: Path, services: Model, **sections: Model) -> Project:
    document = {"name": "shop", "x-weave": {"hosts": {"a": list(services)}}, "services": services, **sections}
    write(project / "compose.yaml", format_model(document))
    return find_source((), (), None).render()


def load_on_host(compose: Path, model: Model) -> Model:
    argv = [compose, "-p", "shop", "-f", "-", "config", "--format=json"]
    return json.loads(subprocess.check_output(argv, input=format_model(model).encode()).replace(b"$$", b"$"))


def cut(project: Project, **paths: str) -> Model:
    return host_file.build_host_file(project, "a", project.services, paths)


@pytest.mark.parametrize(("operator", "host"), [(COMPOSE, COMPOSE_5), (COMPOSE_5, COMPOSE)], ids=["2-5", "5-2"])
def test_any_string_reaches_the_host_unchanged(project: Path, tmp_path: Path, operator: Path, host: Path) -> None:
    install_compose(tmp_path, operator)
    rng = random.Random(170)
    texts = [*PIECES, *("".join(rng.choices(PIECES, k=rng.randint(2, 8))) for _ in range(500))]
    escaped = [text.replace("$", "$$") for text in texts]
    names = [f"NAME${number}" for number in range(len(texts))]
    variables = dict(zip(names, escaped, strict=True))
    service = {"image": "i", "command": escaped, "environment": variables, "labels": ["x-$$a=$$b"]}
    web = load_on_host(host, cut(render(project, {"web": service})))["services"]["web"]
    assert (web["command"], web["labels"]) == (texts, {"x-$a": "$b"})
    assert web["environment"] == dict(zip(names, texts, strict=True))


@pytest.mark.parametrize("compose", [COMPOSE, COMPOSE_5], ids=["2", "5"])
def test_a_model_has_the_form_of_the_yaml_output_as_stored_releases_do(
    project: Path, tmp_path: Path, compose: Path
) -> None:
    install_compose(tmp_path, compose)
    limits = {"core": 0, "nofile": {"soft": 0, "hard": 5}, "nproc": 9}
    services = {
        "web": {"image": "i", "ulimits": limits, "deploy": {"replicas": 2}, "volumes": ["rows:/rows"], "ports": ["80"]},
        "db": {"image": "i", "entrypoint": [], "healthcheck": {"disable": True}, "networks": ["proxy"]},
    }
    model = render(project, services, volumes={"rows": {}}, networks={"proxy": {"external": True}}).model
    assert model == yaml.safe_load(subprocess.check_output([compose, "-f", "compose.yaml", "config"]))


def test_a_host_gets_the_models_of_its_services(project: Path, tmp_path: Path) -> None:
    install_compose(tmp_path, COMPOSE_5)
    models = {"small": {"model": "ai/small", "context_size": 512, "runtime_flags": ["--seed", "1"]}}
    service = {"image": "i", "models": ["small"], "command": ["\n    a\n  b\n"]}
    assert cut(render(project, {"web": service}, models=models))["models"] == models


def test_a_hook_runs_the_pinned_image_and_may_pull_another_image(project: Path, tmp_path: Path) -> None:
    install_compose(tmp_path, COMPOSE_5)
    services = {
        "web": {"image": "web", "pre_start": [{"command": ["a"]}, {"image": "web"}]},
        "api": {"image": "web", "pre_start": [{"image": "tool"}]},
    }
    release = with_pins(parse_release(cut(render(project, services)), {}), dict.fromkeys(services, PIN))
    loaded = load_on_host(COMPOSE_5, release.model)["services"]
    images = {name: ([hook["image"] for hook in row["pre_start"]], row["pull_policy"]) for name, row in loaded.items()}
    assert images == {"web": ([PIN.tag, PIN.tag], "never"), "api": (["tool"], "missing")}


def test_a_hook_with_the_build_of_another_service_is_refused() -> None:
    services = {
        "web": {"image": "web", "pre_start": [{"image": "tool:latest"}]},
        "tool": {"image": "tool", "build": {}},
    }
    with pytest.raises(LocalError, match="hook of web names the image that tool builds"):
        select_builders(Project({"name": "shop", "services": services}, {"a": ("web",)}), ())


def test_a_host_gets_the_resources_of_a_hook() -> None:
    """The model has the form of compose-go's schema for Compose 5.6."""
    mounts = [
        {"type": "bind", "source": "sql", "target": "/sql", "read_only": True},
        {"type": "volume", "source": "dumps", "target": "/dumps"},
    ]
    hook = {"secrets": [{"source": "admin"}], "networks": {"back": None}, "volumes": mounts}
    sections = {"secrets": {"admin": {"file": "key"}}, "networks": {"back": {}}, "volumes": {"dumps": {"name": "d"}}}
    model = {"name": "shop", "services": {"web": {"image": "i", "pre_start": [hook]}}, **sections}
    assert {use.source for use in host_file.list_file_uses(model, ["web"])} == {"sql", "key"}
    own = cut(Project(model, {"a": ("web",)}), sql="./copy/1", key="./copy/2")
    assert own["services"]["web"]["pre_start"][0]["volumes"][0]["source"] == "./copy/1"
    assert own["secrets"] == {"admin": {"file": "./copy/2"}}
    assert (list(own["networks"]), list(own["volumes"])) == (["back"], ["dumps"])


def test_weave_knows_each_service_key_of_compose_5_5() -> None:
    assert read_service_keys(COMPOSE_5) == support.SERVICE_KEYS
    assert support.list_unknown_keys({"image": "i", "x-own": 1, "umask": "077"}) == ["umask"]


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({"deploy": {"update_config": {"order": "start-first", "monitor": "5s", "parallelism": 1}}}, []),
        ({"deploy": {"replicas": 2}, "pull_policy": "always"}, []),
        ({"deploy": {"update_config": {"delay": "9s"}}}, ["deploy.update_config.delay"]),
        ({"deploy": {"update_config": {"failure_action": "rollback"}}}, ["deploy.update_config.failure_action"]),
        ({"deploy": {"rollback_config": {"order": "stop-first"}}}, ["deploy.rollback_config"]),
        ({"deploy": {"mode": "global", "placement": {"constraints": ["a==b"]}}}, ["deploy.placement", "deploy.mode"]),
        ({"pull_policy": "every_12h"}, ["pull_policy's interval"]),
        ({"pull_policy": "always", "build": "."}, ["pull_policy"]),
    ],
)
def test_an_ignored_option_is_named(project: Path, tmp_path: Path, keys: Model, named: list[str]) -> None:
    install_compose(tmp_path, COMPOSE_5)
    lines = support.list_ignored_options(render(project, {"web": {"image": "i", **keys}}))
    assert [line.partition(" is ignored")[0] for line in lines] == [f"services.web.{option}" for option in named]


def test_an_unknown_top_level_key_is_named() -> None:
    (line,) = support.list_ignored_options(Project({"name": "shop", "jobs": {}, "x-own": 1}, {}))
    assert "`jobs`" in line


def test_the_differential_test_edits_each_service_key_or_says_why_not() -> None:
    assert sorted([*edits.list_values(1, ""), *edits.UNTESTED_KEYS]) == sorted(read_service_keys(COMPOSE_5))
