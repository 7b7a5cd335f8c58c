"""Serve the CNI requests that the executables `weave-net` and `weave-ipam` forward to the router.

The router returns the exit status and the standard output for the executable. Every failure is a CNI error with a code.
A failed ADD is rolled back; a DEL tries every cleanup step before it reports a failure.
"""

import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

import trio

from weave.api.errors import Conflict, RouterNotReady
from weave.cni import netavark
from weave.cni.errors import CniError, ErrorCode, error_to_json
from weave.cni.netconf import NetConf, read_cni_version
from weave.cni.request import (
    CniCall,
    CniCommand,
    RawCniRequest,
    cni_call_from_environment,
    decode_request,
    parse_cni_call,
)
from weave.cni.result import CniResult, result_to_json
from weave.cni.versions import NEWEST, OLDEST, VERSIONS
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.logs import fields

log = logging.getLogger("weave.cni")

DEADLINE_S = 28.0
"""Shorter than the deadline of the API, so that the runtime receives a CNI error."""
MAX_VERSION_CHARACTERS = 32

MAX_LOGGED_KEYS = 100
Answer = tuple[int, str]
"""Exit status and standard output."""


class CniPlugin(Protocol):
    """The interface of a CNI plugin: one method for each CNI operation."""

    async def add(self, call: CniCall) -> CniResult:
        """Handle CNI ADD, and return the result."""

    async def delete(self, call: CniCall) -> None:
        """Handle CNI DEL; succeed if nothing is left to delete."""

    async def check(self, call: CniCall) -> None:
        """Perform CHECK: raise `CniError` if the attachment differs from the result of ADD."""

    async def garbage_collect(self, call: CniCall) -> None:
        """Perform GC: remove every attachment that is not in the runtime's list of valid attachments."""

    async def status(self, call: CniCall) -> None:
        """Handle CNI STATUS: raise `CniError` if the plugin is not ready for ADD."""


@dataclass(frozen=True, slots=True)
class CniServer:
    """Dispatches each CNI request to its plugin."""

    plugins: Mapping[str, CniPlugin]
    drop_spooled_del: Callable[[str, str, str], None]
    """Called with plugin, container and interface before an ADD, to drop a queued DEL that would undo it."""
    handle_netavark: Callable[[RawCniRequest], Awaitable[str]] | None = None
    """Performs a request of the netavark plugin, and returns its output."""
    logged_unknown_keys: set[str] = field(default_factory=set)
    """The unknown `ipam` keys that have been logged, so that each warning appears once."""

    async def handle_request(self, plugin: str, body: bytes) -> Answer:
        """Process a CNI request; return the exit status and the output for the plugin executable."""
        version = OLDEST
        try:
            request = decode_request(body)
            version = _requested_cni_version(request)
            with trio.fail_after(DEADLINE_S):
                return 0, await self._dispatch(plugin, request)
        except Exception as exc:  # noqa: BLE001 - the boundary: every error becomes a CNI error
            error = to_cni_error(exc)
            log.warning("CNI request failed", extra=fields(plugin=plugin, code=int(error.code), reason=error))
            if plugin == netavark.PLUGIN:
                return 1, json.dumps({"error": str(error)})
            return 1, json.dumps(error_to_json(version, error.code, str(error), error.details))

    async def _dispatch(self, name: str, request: RawCniRequest) -> str:
        if name != netavark.PLUGIN or self.handle_netavark is None:
            return await self._run_cni_command(name, parse_cni_call(request))
        if request.environment.get("CNI_COMMAND") == CniCommand.ADD.value:
            call = cni_call_from_environment(request, NetConf("", ""))
            self.drop_spooled_del(name, call.container, call.interface)
        return await self.handle_netavark(request)

    async def _run_cni_command(self, name: str, call: CniCall) -> str:
        if call.command is CniCommand.VERSION:
            version = call.conf.cni_version if call.conf.cni_version in VERSIONS else NEWEST
            return json.dumps({"cniVersion": version, "supportedVersions": list(VERSIONS)})
        plugin = self.plugins.get(name)
        if plugin is None:
            raise CniError(
                ErrorCode.INVALID_ENVIRONMENT, f"there is no plugin {name!r}; use {' or '.join(sorted(self.plugins))}"
            )
        if call.command is CniCommand.ADD:
            self._warn_unknown_ipam_keys(call)
            self.drop_spooled_del(name, call.container, call.interface)
            return json.dumps(result_to_json(await plugin.add(call), call.conf.cni_version))
        verbs: Mapping[CniCommand, Callable[[CniCall], Awaitable[None]]] = {
            CniCommand.DEL: plugin.delete,
            CniCommand.CHECK: plugin.check,
            CniCommand.GC: plugin.garbage_collect,
            CniCommand.STATUS: plugin.status,
        }
        await verbs[call.command](call)
        return ""

    def _warn_unknown_ipam_keys(self, call: CniCall) -> None:
        keys = ", ".join(call.conf.ipam.ignored_keys)
        if keys and keys not in self.logged_unknown_keys and len(self.logged_unknown_keys) < MAX_LOGGED_KEYS:
            self.logged_unknown_keys.add(keys)
            log.warning(
                "ignoring unknown weave-ipam keys in the CNI configuration",
                extra=fields(network=call.conf.name, keys=keys),
            )


def _requested_cni_version(request: RawCniRequest) -> str:
    """Return the `cniVersion` for an error response: the requested version, even if it is not supported."""
    version = read_cni_version(request.stdin)
    return version if len(version) <= MAX_VERSION_CHARACTERS else OLDEST


def to_cni_error(error: Exception) -> CniError:
    """Return the CNI error for an exception."""
    if isinstance(error, CniError):
        return error
    if isinstance(error, trio.TooSlowError):
        return CniError(
            ErrorCode.TRY_AGAIN,
            f"the request took longer than {DEADLINE_S:g} s; `weave status` shows what the router waits for",
        )
    for kind, code in (
        (RouterNotReady, ErrorCode.TRY_AGAIN),
        (Conflict, ErrorCode.REFUSED),
        (LocalError, ErrorCode.INVALID_CONFIG),
        (EnvironmentFailure, ErrorCode.IO_FAILURE),
        (WeaveError, ErrorCode.IO_FAILURE),
    ):
        if isinstance(error, kind):
            return CniError(code, str(error))
    log.error("CNI request failed with an internal router error", exc_info=error)
    return CniError(ErrorCode.INTERNAL, "the router failed unexpectedly; its log has the details")
