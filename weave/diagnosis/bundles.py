"""Collect the files for a bug report from all hosts. Each host compresses its files and serves them in chunks.

The keys of the RPC operation `bundle`:

    request   "i": the chunk index; a request for chunk 0 also collects the files
    response  "z": the bytes of the chunk, "n": the number of chunks
"""

import json
import zlib
from collections.abc import Callable, Collection, Mapping
from functools import partial

import trio

from weave.api.nicknames import list_unique_nicknames
from weave.api.report import Report
from weave.config.settings import Settings
from weave.controllers.containers.gossip.endpoints import hide_endpoint_labels
from weave.controllers.rpc import Body, RpcChannel, call_all_hosts
from weave.diagnosis.gather.bundle import collect_bundle_files
from weave.model.containers.reported_labels import HIDDEN
from weave.model.names import PeerName
from weave.wire import Plain, WireError, expect_bytes, expect_int

CHUNK_BYTES = 48 << 10
"""The size of one chunk of the compressed files. A chunk must fit into one unicast message."""
MAX_CHUNKS = 24
HOST_DEADLINE_S = 10.0
MAX_TEXT_BYTES = 16 << 20
"""The limit on the decompressed size of one host's files."""
REPORT_FILE = "report.json"
Files = Mapping[str, str]


class BundleCollector:
    """Collects bug report files, and caches this host's files so that another host can fetch them in chunks."""

    def __init__(self, settings: Settings, calls: RpcChannel, report: Callable[[], Report]) -> None:
        self._settings = settings
        self._rpc = calls
        self._build_report = report
        self._bundle_chunks: list[bytes] = []

    async def collect_from_all_hosts(self) -> dict[str, Files]:
        """Return the files of this host and of all reachable hosts, by host."""
        report = self._build_report()
        me, nicknames = report["Router"]["Name"], list_unique_nicknames(report)
        others = (peer["Name"] for peer in report["Router"]["Peers"] if peer["Reachable"] and peer["Name"] != me)
        hosts = {nicknames[peer]: PeerName(peer) for peer in others}
        responses, missing = await call_all_hosts(
            hosts, lambda peer, _: self._fetch_remote_files(peer), HOST_DEADLINE_S
        )
        labels = (label for row in report["Endpoints"] for label in row["Labels"].items())
        selector_keys = {key for key, value in labels if value != HIDDEN}
        return {
            nicknames[me]: await self._collect_local_files(),
            **{host: hide_labels_in_files(files, selector_keys) for host, files in responses.items()},
            **{host: {"missing.txt": f"{host} {why}\n"} for host, why in missing.items()},
        }

    async def _collect_local_files(self) -> Files:
        files = await trio.to_thread.run_sync(partial(collect_bundle_files, self._settings.passwords))
        return {REPORT_FILE: json.dumps(self._build_report(), indent=1), **files}

    async def _fetch_remote_files(self, peer: PeerName) -> Files:
        first = await self._rpc.call(peer, {"o": "bundle", "i": 0})
        chunks = [expect_bytes(first.get("z"), "a piece", max_len=CHUNK_BYTES)]
        for number in range(1, expect_int(first.get("n"), "the chunk count", high=MAX_CHUNKS)):
            response = await self._rpc.call(peer, {"o": "bundle", "i": number})
            chunks.append(expect_bytes(response.get("z"), "a piece", max_len=CHUNK_BYTES))
        return unpack_files(b"".join(chunks))

    async def serve_chunk(self, request: Body) -> Mapping[str, Plain]:
        """Respond to another router with one chunk of this host's files."""
        number = expect_int(request.get("i"), "the chunk index", high=MAX_CHUNKS)
        if number == 0:
            packed = zlib.compress(json.dumps(await self._collect_local_files()).encode())
            self._bundle_chunks = [packed[start : start + CHUNK_BYTES] for start in range(0, len(packed), CHUNK_BYTES)]
            self._bundle_chunks = self._bundle_chunks[:MAX_CHUNKS]
        if number >= len(self._bundle_chunks):
            raise WireError(f"the bug report bundle has no chunk {number}")
        return {"z": self._bundle_chunks[number], "n": len(self._bundle_chunks)}


def hide_labels_in_files(files: Files, selector_keys: Collection[str]) -> Files:
    """Hide unused label values in the report of another host, because a router of 4.0.0 reports them all."""
    try:
        report = json.loads(files[REPORT_FILE])
        report["Endpoints"] = [hide_endpoint_labels(row, selector_keys) for row in report["Endpoints"]]
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return {**files, REPORT_FILE: "the host has sent an invalid report\n"}
    return {**files, REPORT_FILE: json.dumps(report, indent=1)}


def unpack_files(packed: bytes) -> Files:
    """Return the files that another host compressed; raise `WireError` if the data is invalid."""
    try:
        text = zlib.decompressobj().decompress(packed, MAX_TEXT_BYTES)
        files = json.loads(text)
    except (zlib.error, ValueError, RecursionError) as exc:
        raise WireError("invalid bug report bundle: cannot be decompressed") from exc
    if not isinstance(files, dict) or not all(isinstance(text, str) for text in files.values()):
        raise WireError("invalid bug report bundle: expected a map from names to strings")
    return {name: text for name, text in files.items() if name.replace("-", "").replace(".", "").isalnum()}
