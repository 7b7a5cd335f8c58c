"""Find the operator's Compose files, and let the operator's Compose render them."""

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import click
from yaml import YAMLError

from weave.deployer.compose.files import dialect
from weave.deployer.compose.project import Model, Project, parse_project, unescape
from weave.errors import EnvironmentFailure, LocalError
from weave.system.text_files import decode_text, read_file

MAX_FILE_BYTES = 4 << 20
"""The limit on a Compose file or `.env`. The largest public projects have about 100 kB."""
RENDER_TIMEOUT_S = 120.0
"""Compose may download an `include`."""
_DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDE_FILES = (
    *("compose.override.yml", "compose.override.yaml"),
    *("docker-compose.override.yml", "docker-compose.override.yaml"),
)
_SETS_COMPOSE_FILE = re.compile(r"^\s*(export\s+)?COMPOSE_FILE\s*[=:]", re.MULTILINE)

EnvFiles = tuple[Path, ...]
"""The files whose variables one `include` adds."""


@dataclass(frozen=True, slots=True)
class Source:
    """The files of a project on the operator's machine, and the options for Compose."""

    files: tuple[Path, ...]
    env_files: tuple[Path, ...]
    name: str | None

    @property
    def directory(self) -> Path:
        """Return the project's directory, without symbolic links."""
        return self.files[0].parent.resolve()

    @property
    def command(self) -> list[str]:
        """Return the command line of the operator's Compose for this project."""
        return self._add_options(self._options)

    def render(self) -> Project:
        """Return the project with its enabled services, and with the inactive services that a host lists."""
        documents = [document for file in self.files for document in load_documents(file)]
        host_lists = list(map(_list_hosts, documents))
        override = self._override_env_files(documents)
        render = partial(self._run_config, [*self._options, *["--file=-"] * bool(override)], stdin=override)
        with ThreadPoolExecutor() as pool:
            listing = pool.submit(self._run_config, ["--profile=*", *self._options], "--no-consistency", "--services")
            output = render()
            model = self._load(output)
            click.echo(output.stderr, err=True, nl=False)
            inactive = set(_require_success(listing.result()).split()) - model["services"].keys()
            project = self._interpolate_hosts(parse_project(model, host_lists))
            listed = sorted(filter(project.hosts_of, inactive))
            # Inactive services may conflict with each other, as a CPU and a GPU variant do, so each is rendered alone.
            outputs = pool.map(partial(render, "--"), listed)
            errors = {}
            for name, output in zip(listed, outputs, strict=True):
                if output.returncode:
                    errors[name] = output.stderr.strip()
                else:
                    _merge_sections(model, self._load(output))
        if "models" not in model and any("models" in service for service in model["services"].values()):
            output = render("--format=yaml", "--no-consistency", "--", *model["services"])
            model["models"] = dialect.load_models(_require_success(output))
        dialect.normalize(model, creates_host_path_by_default=self._creates_host_path_by_default)
        placement = {
            host: tuple(name for name in names if name not in errors) for host, names in project.placement.items()
        }
        return replace(project, placement=placement, inactive=frozenset(inactive), errors=errors)

    def _interpolate_hosts(self, project: Project) -> Project:
        """Replace the variables in the names of the hosts, because Compose interpolates no keys."""
        names = self.interpolate(list(project.placement))
        if not all(names) or len(set(names)) < len(names):
            raise LocalError(f"the variables in x-weave.hosts give empty or repeated hosts: {names}")
        return replace(project, placement=dict(zip(names, project.placement.values(), strict=True)))

    def read_variables(self, names: Collection[str]) -> dict[str, str]:
        """Return the values that Compose has for environment variables; raise `LocalError` if one is not set."""
        values = self.interpolate([f"${{{name}?a config or a secret needs it}}" for name in names])
        variables = dict(zip(names, values, strict=True))
        # Compose prints U+FFFD for an invalid byte.
        if invalid := sorted(name for name, value in variables.items() if "\ufffd" in value):
            raise LocalError(f"the variable {invalid[0]} of a config or a secret is not UTF-8; use `file` for it")
        return variables

    def interpolate(self, texts: list[str], includes: Sequence[EnvFiles] = ()) -> list[str]:
        """Interpolate texts as Compose does in a file that it reaches through `includes`, the outermost first."""
        if not any("$" in text for text in texts):
            return texts
        document: Model = {"services": {"variables": {"image": "none", "command": texts}}}
        with tempfile.TemporaryDirectory() as directory:
            for depth, env_files in enumerate(reversed(includes)):
                file = Path(directory, f"{depth}.json")
                file.write_text(dialect.format_model(document))
                document = {"include": [{"path": _escape(file), "env_file": list(map(_escape, env_files))}]}
            model = self._render_document(document)
        return list(map(unescape, model["services"]["variables"]["command"]))

    @property
    def _options(self) -> list[str]:
        options = [f"--file={file}" for file in self.files]
        return options if self.name is None else [*options, f"--project-name={self.name}"]

    def _add_options(self, options: Sequence[str]) -> list[str]:
        return ["docker", "compose", *options, *(f"--env-file={file}" for file in self.env_files)]

    def _override_env_files(self, documents: list[object]) -> str:
        """Return an override file if an `env_file` is in the operator's home directory."""
        if not any(path.startswith("~/") for path in dialect.list_strings(dialect.find_values(documents, "env_file"))):
            return ""
        model = self._load(self._run_config(["--profile=*", *self._options], "--no-interpolate", "--no-consistency"))
        return dialect.expand_env_files(model, _escape(Path.home()))

    def _creates_host_path_by_default(self) -> bool:
        """Return what this Compose means by an omitted `create_host_path`. Its version does not determine that."""
        model = self._render_document({"services": {"probe": {"image": "none", "volumes": ["/source:/target"]}}})
        return "create_host_path" not in model["services"]["probe"]["volumes"][0].get("bind", {})

    def _render_document(self, document: Model) -> Model:
        options = ["--file=-", "--project-name=variables", f"--project-directory={self.directory}"]
        return self._load(self._run_config(options, stdin=dialect.format_model(document)))

    def _load(self, output: subprocess.CompletedProcess[str]) -> dict[str, Any]:
        return {"services": {}, **json.loads(_require_success(output))}

    def _run_config(self, options: Sequence[str], *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                [*self._add_options(options), "config", "--no-path-resolution", "--format=json", *arguments],
                input=stdin,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                cwd=self.directory,  # without path resolution, Compose reads `env_file` from its working directory
                timeout=RENDER_TIMEOUT_S,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as exc:
            raise EnvironmentFailure(f"cannot run `docker compose`, which needs no daemon here: {exc}") from exc


def _require_success(output: subprocess.CompletedProcess[str]) -> str:
    if output.returncode:
        raise LocalError(f"`docker compose config` cannot render the project: {output.stderr.strip()}")
    return output.stdout


def _merge_sections(model: dict[str, Any], other: Model) -> None:
    for section in ("services", *dialect.RESOURCE_SECTIONS):
        if section in other:
            model[section] = other[section] | model.get(section, {})


def find_source(files: Sequence[Path], env_files: Sequence[Path], name: str | None) -> Source:
    """Return the given files, or else those that Compose would find."""
    if not files and (listed := os.environ.get("COMPOSE_FILE")):
        files = list(map(Path, listed.split(os.environ.get("COMPOSE_PATH_SEPARATOR") or ":")))
    if not files:
        for file in filter(os.path.isfile, env_files or [Path(".env")]):
            if _SETS_COMPOSE_FILE.search(_read_text(file)):
                raise LocalError(f"{file} sets COMPOSE_FILE, which weave does not read there; pass the files with -f")
        files = _find_default_files()
    return Source(tuple(file.absolute() for file in files), tuple(file.absolute() for file in env_files), name)


def _find_default_files() -> list[Path]:
    for directory in (Path.cwd(), *Path.cwd().parents):
        bases, overrides = (
            [directory / name for name in names if (directory / name).exists()]
            for names in (_DEFAULT_FILES, _OVERRIDE_FILES)
        )
        if bases:
            return [bases[0], *overrides[:1]]
    raise LocalError("there is no compose.yaml in this directory or above; pass the file with -f")


def _read_text(path: Path) -> str:
    try:
        return decode_text(read_file(path, MAX_FILE_BYTES))
    except OSError as exc:
        raise LocalError(f"cannot read {path}: {exc.strerror}") from exc


def _escape(path: Path) -> str:
    return str(path).replace("$", "$$")


def load_documents(file: Path) -> Iterator[object]:
    """Yield the YAML documents of a Compose file, without interpolation."""
    try:
        yield from dialect.load_source(_read_text(file))
    except (YAMLError, RecursionError) as exc:
        raise LocalError(f"cannot parse {file}: {exc}") from exc


def _list_hosts(document: object) -> list[str]:
    match document:
        case {"x-weave": {"hosts": dict(hosts)}}:
            return list(hosts)
        case _:
            return []
