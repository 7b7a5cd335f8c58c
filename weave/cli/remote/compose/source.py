"""Find the operator's Compose files, and let the operator's Compose render them."""

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import yaml

from weave.cli.remote.compose.project import Model, Project, parse_project, unescape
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

    def render(self) -> Project:
        """Return the project with all its profiles."""
        host_lists = [_list_hosts(document) for file in self.files for document in load_documents(file)]
        options = [f"--file={file}" for file in self.files]
        model = self._run_config(options if self.name is None else [*options, f"--project-name={self.name}"])
        return parse_project(model, host_lists)

    def read_variables(self, names: Collection[str]) -> dict[str, str]:
        """Return the values that Compose has for environment variables; raise `LocalError` if one is not set."""
        values = self.interpolate([f"${{{name}?a config or a secret needs it}}" for name in names])
        return dict(zip(names, values, strict=True))

    def interpolate(self, texts: list[str], includes: Sequence[EnvFiles] = ()) -> list[str]:
        """Interpolate texts as Compose does in a file that it reaches through `includes`, the outermost first."""
        if not any("$" in text for text in texts):
            return texts
        document: Model = {"services": {"variables": {"image": "none", "command": texts}}}
        options = ["--file=-", "--project-name=variables", f"--project-directory={self.directory}"]
        with tempfile.TemporaryDirectory() as directory:
            for depth, env_files in enumerate(reversed(includes)):
                file = Path(directory, f"{depth}.json")
                file.write_text(json.dumps(document))
                document = {"include": [{"path": _escape(file), "env_file": list(map(_escape, env_files))}]}
            model = self._run_config(options, json.dumps(document))
        return list(map(unescape, model["services"]["variables"]["command"]))

    def _run_config(self, options: Sequence[str], stdin: str = "") -> Model:
        env_files = [f"--env-file={file}" for file in self.env_files]
        argv = ["docker", "compose", *options, *env_files, "--profile=*", "config", "--format=json"]
        try:  # Compose prints its warnings and errors itself
            done = subprocess.run(
                [*argv, "--no-path-resolution"],
                input=stdin.encode(),
                stdout=subprocess.PIPE,
                cwd=self.directory,  # without path resolution, Compose reads `env_file` from its working directory
                timeout=RENDER_TIMEOUT_S,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as exc:
            raise EnvironmentFailure(f"cannot run `docker compose`, which needs no daemon here: {exc}") from exc
        if done.returncode:
            raise LocalError("`docker compose config` cannot render the project; see above")
        model: Model = json.loads(done.stdout)
        return model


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
        yield from yaml.load_all(_read_text(file), yaml.BaseLoader)  # builds only strings, lists and dicts
    except (yaml.YAMLError, RecursionError) as exc:
        raise LocalError(f"cannot parse {file}: {exc}") from exc


def _list_hosts(document: object) -> list[str]:
    match document:
        case {"x-weave": {"hosts": dict(hosts)}}:
            return list(hosts)
        case _:
            return []
