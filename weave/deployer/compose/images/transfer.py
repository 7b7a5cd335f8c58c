"""Run the image steps of a plan on a locked host.

`.weave/ledger` has a line for each reference that weave has created, and marks the images that the host did not have
before. weave removes no other reference, and no other image.
"""

import json
from collections.abc import Iterator, Sequence
from typing import assert_never

from weave.api.text.formatting import format_size
from weave.deployer.compose.files.copies import pack_release
from weave.deployer.compose.host import ProjectHost
from weave.deployer.compose.images.archive import Archive, count_common_layers
from weave.deployer.compose.images.builder import Builder
from weave.deployer.compose.images.resolver import Adopt, Build, ImageStep, Pull, Send, Tag
from weave.deployer.compose.scripts import load_script
from weave.deployer.compose.state import LedgerEntry
from weave.deployer.ssh import Result
from weave.errors import EnvironmentFailure

_TAG = load_script("images/ledger") + 'id=$(id_of "$1"); pin "$id" "$2" pinned'
_BEFORE_BUILD = load_script("images/ledger") + 'list_known "$1"'
_DURING_BUILD = load_script("images/ledger") + 'cat; record "$1"'


def run_step(host: ProjectHost, step: ImageStep, builder: Builder | None) -> None:
    """Run a step. `builder` has built the image that the step sends."""
    match step:
        case Pull():
            _pull(host, step)
        case Build():
            assert builder is not None
            _build(host, step, builder)
        case Tag():
            host.run_step(step.describe(), _TAG, step.source, step.pin.tag)
        case Send():
            assert builder is not None
            _send(host, step, builder.save(step.pin.name, step.image))
        case Adopt():
            host.upload(step.number, pack_release(step.release, {}))
        case _:
            assert_never(step)


def prune(host: ProjectHost, entries: Sequence[LedgerEntry]) -> None:
    """Remove the references of `list_unneeded`, and report what Docker refuses."""
    if entries:
        arguments = (*(entry.id, entry.reference, "1" * entry.is_brought) for entry in entries)
        host.ssh.say(host.run_step("remove old images", load_script("images/prune"), *arguments))


def _pull(host: ProjectHost, step: Pull) -> None:
    description = step.describe()
    try:
        host.run_step(description, load_script("images/pull"), step.reference, step.platform)
    except EnvironmentFailure as exc:
        if "@" not in step.reference:
            raise
        raise EnvironmentFailure(f"{exc}. If that is the pinned version of a tag, `up --pull` replaces it") from exc


def _build(host: ProjectHost, step: Build, builder: Builder) -> None:
    def build() -> Iterator[bytes]:
        builder.build_on_host(host.ssh, step.name)
        yield b""

    description = step.describe()
    host.run_step(description, _BEFORE_BUILD, step.name)
    with host.ssh.show_progress(description):
        list(host.pipe(description, _DURING_BUILD, step.name, stdin=build()))  # the open step keeps the lock


def _send(host: ProjectHost, step: Send, archive: Archive) -> None:
    rows = host.run_step("list the layers", load_script("images/list_layers"), step.pin.name).splitlines()
    common = count_common_layers(step.image.layers, (json.loads(row) for row in rows if row.startswith("[")))
    rejection = _load(host, step, archive, common)
    if rejection and common:
        host.ssh.say(f"Docker does not reuse its layers for {step.pin.name}; sending all layers")
        rejection = _load(host, step, archive, 0)
    if rejection:
        host.ssh.require_success(f"load {step.pin.name}", Result(1, rejection, ""))


def _load(host: ProjectHost, step: Send, archive: Archive, omitted_layers: int) -> str:
    """Return why Docker rejects the archive; empty if the host has the pin."""
    name, layers = step.pin.name, len(step.image.layers)
    arguments = (step.pin.tag, step.platform, json.dumps(step.image.layers))
    with host.ssh.show_progress(f"send {name}") as activity:
        chunks = activity.count(archive.stream(omitted_layers))
        rejection = b"".join(host.pipe(f"load {name}", load_script("images/load"), *arguments, stdin=chunks))
    host.ssh.say(f"sent {layers - omitted_layers} of {layers} layers of {name} ({format_size(activity.size_bytes)})")
    return rejection.decode(errors="replace")
