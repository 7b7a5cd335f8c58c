"""Run routers as on a kernel before 7.3, which rejects `BPF_F_ADJ_ROOM_DECAP_L4_UDP`, or before 6.6, without tcx."""

import json
import shutil
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from struct import pack
from tempfile import TemporaryDirectory

import weave
from weave.features.flows.cache.kernel import BYTECODE
from weave.system.linux import bpf

PACKAGE = Path(weave.__file__).parent
INSTRUCTION_BYTES = 8
OR_IMMEDIATE = 0x47
DECAP_L4_UDP, UNKNOWN_FLAG = pack("<i", 1 << 10), pack("<i", 1 << 30)
UNKNOWN_HOOK = 1000


@contextmanager
def without_decap_flag() -> Iterator[None]:
    """Make the routers that a lab starts in the block use a copy of weave, whose bytecode has an unknown flag instead.

    The routers load the bytecode when they first see a busy port, so the block must last until then.
    """
    with TemporaryDirectory() as directory, chdir(directory):  # `python -m` imports from the working directory first
        shutil.copytree(PACKAGE, PACKAGE.name)
        programs = json.loads(BYTECODE.read_text(encoding="utf-8"))
        programs["nic_ingress"]["code"] = _replace_flag(bytes.fromhex(programs["nic_ingress"]["code"])).hex()
        Path(BYTECODE.relative_to(PACKAGE.parent)).write_text(json.dumps(programs), encoding="utf-8")
        yield


@contextmanager
def without_tcx() -> Iterator[None]:
    """Like `without_decap_flag`; the copy also asks for a tcx hook that the kernel does not know."""
    with without_decap_flag():
        module = Path(bpf.__file__).relative_to(PACKAGE.parent)
        before, after = module.read_text(encoding="utf-8").split(f"INGRESS = {bpf.TcxHook.INGRESS:d}\n")
        module.write_text(f"{before}INGRESS = {UNKNOWN_HOOK}\n{after}", encoding="utf-8")
        yield


def _replace_flag(code: bytes) -> bytes:
    [offset] = (
        start + 4
        for start in range(0, len(code), INSTRUCTION_BYTES)
        if code[start] == OR_IMMEDIATE and code[start + 4 : start + INSTRUCTION_BYTES] == DECAP_L4_UDP
    )
    return code[:offset] + UNKNOWN_FLAG + code[offset + 4 :]
