"""The Hatchling build hook: compile the C libraries, and generate the man pages and shell completions.

Without a C compiler the wheel has no libraries, and weave uses its slower Python paths. The man pages are generated
from the commands' help. A wheel from a git URL or a checkout prints its commit, unless that commit is a tagged release.
An editable installation has neither man pages nor a commit. On macOS, which runs only the operator's commands, the
wheel has neither libraries nor man pages.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).parents[1]
COMPILER = os.environ.get("CC") or "cc"
COMPLETIONS = {
    "bash": "bash-completion/completions/weave",
    "zsh": "zsh/site-functions/_weave",
    "fish": "fish/vendor_completions.d/weave.fish",
}
LIBRARIES = {
    "weave/net/sleeve/io/libfastpath.so": "weave/net/sleeve/io/*.c",
    "weave/dns/libreplycache.so": "weave/dns/*.c",
}
"""The sources of each library."""
VERSION_FILE = "weave/__init__.py"


class WheelHook(BuildHookInterface):  # type: ignore[type-arg]
    """Adds the generated files to the wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write the generated files below build/, and name them as data of the wheel."""
        if sys.platform == "linux":
            self._add_libraries(build_data, is_editable=version == "editable")
        if version == "editable":
            return
        build_data["force_include"][str(stamp_version(self.metadata.version))] = VERSION_FILE
        if sys.platform == "linux":
            self._add_pages(build_data)

    def _add_libraries(self, build_data: dict[str, Any], *, is_editable: bool) -> None:
        built = []
        for library, sources in LIBRARIES.items():
            output = ROOT / library if is_editable else ROOT / "build" / "native" / library
            output.parent.mkdir(parents=True, exist_ok=True)
            output.unlink(missing_ok=True)
            if shutil.which(COMPILER) is None or subprocess.call(
                [ROOT / "scripts" / "native.sh", output, *sorted(ROOT.glob(sources))]
            ):
                self.app.display_warning(f"there is no working C compiler: weave will be slower without {library}")
                continue
            build_data["force_include"][str(output)] = library
            build_data["pure_python"] = False
            built.append(output.read_bytes())
            build_data["tag"] = f"py3-none-{platform_tag(built)}"

    def _add_pages(self, build_data: dict[str, Any]) -> None:
        sys.path.insert(0, str(ROOT))
        directory = Path(self.root) / "build" / "share"
        for name, text in {**man_pages(), **completions()}.items():
            path = directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
            build_data["shared_data"][str(path)] = f"share/{name}"


def stamp_version(version: str) -> Path:
    """Write a copy of `VERSION_FILE` whose version has the commit, and return its path."""
    source, commit = (ROOT / VERSION_FILE).read_text(encoding="utf-8"), find_untagged_commit(version)
    stamped = ROOT / "build" / "native" / VERSION_FILE
    stamped.parent.mkdir(parents=True, exist_ok=True)
    stamped.write_text(source.replace(f'"{version}"', f'"{version}+g{commit}"') if commit else source, encoding="utf-8")
    return stamped


def find_untagged_commit(version: str) -> str:
    """Return the commit of the source. It is empty for a release, and in the copy from which `make release` builds."""
    if not (ROOT / ".git").exists() or "+" in version or shutil.which("git") is None:
        return ""
    log = ["git", "-C", str(ROOT), "-c", f"safe.directory={ROOT}", "log", "-1", "--abbrev=12", "--format=%h %D"]
    commit, _, references = subprocess.check_output(log, text=True).strip().partition(" ")
    return "" if f"tag: v{version}" in references.split(", ") else commit


def platform_tag(libraries: list[bytes]) -> str:
    """Return the manylinux tag (PEP 600) for the compiler's target, and the newest glibc symbol in the libraries."""
    target = subprocess.run([COMPILER, "-dumpmachine"], capture_output=True, text=True, check=True).stdout
    machine = target.partition("-")[0]
    minors = [int(minor) for library in libraries for minor in re.findall(rb"GLIBC_2\.(\d+)", library)]
    return f"manylinux_2_{max(minors)}_{machine}" if minors else f"linux_{machine}"


def completions() -> dict[str, str]:
    """Return the completion of each shell."""
    from click.shell_completion import get_completion_class

    from weave.cli.app import weave

    found = {}
    for shell, name in COMPLETIONS.items():
        kind = get_completion_class(shell)
        assert kind is not None, "click knows these shells"
        made = kind(weave, {}, "weave", "_WEAVE_COMPLETE")
        found[name] = made.source_template % made.source_vars()
    return found


def man_pages() -> dict[str, str]:
    """Return weave(1), with every command, and weave-router(1), with the options of the router."""
    return {
        "man/man1/weave.1": _page("weave", "a network for containers", _commands()),
        "man/man1/weave-router.1": _page("weave-router", "run the router of a host", _router()),
    }


def _page(name: str, purpose: str, body: Iterator[str]) -> str:
    from weave import __version__

    head = f'.TH {name.upper()} 1 "" "weave {__version__}"\n.SH NAME\n{name} \\- {purpose}\n'
    return head + "\n".join(body) + "\n.SH SEE ALSO\nThe guide and the reference in the documentation of the project.\n"


def _commands() -> Iterator[str]:
    import click

    from weave.cli.app import weave

    def section(command: click.Command, words: tuple[str, ...]) -> Iterator[str]:
        context = click.Context(command, info_name=" ".join(words), help_option_names=["-h", "--help"])
        yield f".SS {' '.join(words)}"
        yield from _verbatim(command.get_help(context))
        if isinstance(command, click.Group):
            for name in command.list_commands(context):
                inner = command.get_command(context, name)
                assert inner is not None
                if not inner.hidden:
                    yield from section(inner, (*words, name))

    yield ".SH COMMANDS"
    yield from section(weave, ("weave",))


def _router() -> Iterator[str]:
    from weave.config.options import build_parser

    parser = build_parser()
    parser.formatter_class = lambda prog: argparse.HelpFormatter(prog, width=78)  # type: ignore[assignment]
    yield ".SH DESCRIPTION"
    yield from _verbatim(parser.format_help())


def _verbatim(text: str) -> Iterator[str]:
    """Yield text as it is: without filling, dots and backslashes in their place."""
    yield ".nf"
    for line in text.splitlines():
        escaped = line.replace("\\", "\\e").replace("-", "\\-")
        yield f"\\&{escaped}"
    yield ".fi"
