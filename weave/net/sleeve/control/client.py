"""The router's client for the sleeve process: keeps the process running, configures it, and receives its status.

The client keeps the desired configuration. It sends the full configuration after connecting, and only differences
afterwards. A running sleeve is adopted with its sessions, or replaced if it has another version or an outdated
OpenSSL. A sleeve that exits is restarted with backoff. The sleeve keeps running when the router exits, so containers
stay connected.
"""

import logging
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure, RemoteError
from weave.hooks import Hook
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.net.sleeve import limits
from weave.net.sleeve.control.command import sleeve_command
from weave.net.sleeve.control.messages import (
    VERSION,
    Keys,
    MacUpdate,
    Message,
    MessageReader,
    PeerListChunk,
    ProcessInfo,
    Quit,
    SleeveStatus,
    build_mac_update_messages,
    build_peer_list_messages,
    encode_with_length,
)
from weave.net.sleeve.model import PeerConfig, PeerStatus
from weave.system.linux.procfs import read_process_file

log = logging.getLogger("weave.net")

_READ_BYTES = 1 << 16
_POLL_S = 0.01
_CONNECT_INTERVAL_S = 0.1
"""The interval of connection attempts to a standalone sleeve."""


@dataclass(frozen=True, slots=True)
class SleeveConfig:
    """The start-up settings of this host's sleeve process. The keys never appear in a command line."""

    socket: Path
    device: str
    listen: IPAddress | None
    port: int
    most: int
    """The largest UDP payload that this host's interfaces can send."""
    keys: Keys
    is_apart: bool = False
    """Whether the sleeve runs standalone (`weave.net.sleeve.standalone`) instead of being started by the router."""


@dataclass(frozen=True, slots=True)
class RunningSleeveConfig:
    """The configuration that a running sleeve process received from the previous router process."""

    peers: tuple[PeerConfig, ...] = ()
    peer_by_mac: Mapping[bytes, str] = field(default_factory=dict)


class SleeveClient:
    """Manages this host's sleeve process and the control connection to that process."""

    def __init__(self, config: SleeveConfig) -> None:
        self.statuses: dict[str, PeerStatus] = {}
        """The latest state of the path to each peer."""
        self.counters: Mapping[str, int] = {}
        self.has_fast_path = True
        """False once the sleeve has reported that it forwards all frames in Python."""
        self.starts = 0
        self.failure: str | None = None
        self.on_change = Hook[[]]()
        """Called when a path was established, was lost, or changed its address."""
        self._config = config
        self._peers: tuple[PeerConfig, ...] = ()
        self._peer_by_mac: dict[bytes, str] = {}
        self._peers_configured_event = trio.Event()
        self._supervisor_scope = trio.CancelScope()
        self._outbox: list[Message] = []
        self._outbox_nonempty = trio.Event()
        self._is_connected = False
        self._process: trio.Process | None = None
        """The sleeve process that this client started. A second one is never started while it runs."""
        self._is_awaiting_first_hello = False
        """Whether the started sleeve process has yet to send its first `Hello` message."""
        self._process_started_at = 0.0

    # -- desired state ------------------------------------------------------------------------------------------

    def configure(self, peers: Sequence[PeerConfig], macs: Mapping[bytes, str]) -> None:
        """Set the peers and the MAC-to-peer table. The sleeve process starts when the first peer is configured."""
        desired = tuple(sorted(peers, key=lambda peer: peer.name))
        if desired != self._peers:
            self._peers = desired
            self._send(build_peer_list_messages(desired))
        dropped = dict.fromkeys(self._peer_by_mac.keys() - macs.keys(), "")
        fresh = {mac: name for mac, name in macs.items() if self._peer_by_mac.get(mac) != name}
        if dropped or fresh:
            self._peer_by_mac = dict(macs)
            self._send(build_mac_update_messages({**dropped, **fresh}, is_full_sync=False))
        if desired:
            self._peers_configured_event.set()

    def set_psks(self, psks: Iterable[bytes]) -> None:
        """Replace the pre-shared keys. Existing sessions last until they are rekeyed."""
        self._config = replace(self._config, keys=replace(self._config.keys, psks=tuple(psks)))
        self._send([self._config.keys])

    async def find(self) -> RunningSleeveConfig:
        """Return the configuration of the running sleeve process; empty if the process is not running."""
        try:
            with trio.fail_after(limits.HELLO_DEADLINE_S):
                stream = await trio.open_unix_socket(str(self._config.socket))
                async with stream:
                    return (await self._read_initial_sync(stream, MessageReader()))[1]
        except OSError, RemoteError, trio.TooSlowError, trio.BrokenResourceError:
            return RunningSleeveConfig()

    async def take_over(self) -> None:
        """Configure a sleeve process that the previous router process left, even if no peer needs the sleeve."""
        if not self._peers_configured_event.is_set() and (await self.find()).peers:
            self._peers_configured_event.set()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Wait until a peer is configured, then supervise and configure the sleeve process until cancelled."""
        task_status.started()
        while True:
            await self._peers_configured_event.wait()
            with trio.CancelScope() as self._supervisor_scope:
                await self._supervise()

    async def stop(self) -> bool:
        """End the sleeve process until a peer is configured again. Return False for a standalone sleeve: it stays."""
        if self._config.is_apart:
            return False
        if self._peers_configured_event.is_set():
            self._peers_configured_event = trio.Event()
            self._supervisor_scope.cancel()
        self._on_disconnect()
        self.failure = None
        self._is_awaiting_first_hello = False
        await end_sleeve(self._config.socket)
        return True

    async def _supervise(self) -> None:
        wait_s = limits.RESTART_S
        while True:
            started_at = trio.current_time()
            try:
                await self._run_connection()
            except (EnvironmentFailure, RemoteError, OSError, trio.TooSlowError, trio.BrokenResourceError) as exc:
                self.failure = str(exc) or "the sleeve does not respond"
                log.warning("the sleeve process is unavailable; retrying", extra=fields(reason=self.failure))
            self._on_disconnect()
            if self._config.is_apart or trio.current_time() - started_at > limits.RESTART_MAX_S:
                wait_s = limits.RESTART_S
            await trio.sleep(wait_s)
            wait_s = min(2 * wait_s, limits.RESTART_MAX_S)

    # -- one connection -----------------------------------------------------------------------------------------

    async def _run_connection(self) -> None:
        stream, reader = await self._connect()
        async with stream:
            self.failure = None
            self._outbox = [
                self._config.keys,
                *build_mac_update_messages(self._peer_by_mac, is_full_sync=True),
                *build_peer_list_messages(self._peers),
            ]
            self._is_connected = True
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write_messages, stream)
                failure = await self._read_messages(stream, reader)
                nursery.cancel_scope.cancel()
        self._process_started_at = trio.current_time()
        raise failure

    async def _connect(self) -> tuple[trio.SocketStream, MessageReader]:
        """Return a connection to a sleeve process of the router's version, starting the process if necessary."""
        stream = await self._connect_to_standalone() if self._config.is_apart else None
        with trio.fail_after(2 * limits.HELLO_DEADLINE_S):
            while True:
                await self._kill_if_unresponsive()
                stream = stream or await _try_connect(self._config.socket)
                if stream is None:
                    await self._start_if_needed()
                    await trio.sleep(_POLL_S)
                    continue
                reader = MessageReader()
                try:
                    hello, _ = await self._read_initial_sync(stream, reader)
                except BaseException:
                    await trio.aclose_forcefully(stream)
                    raise
                is_adopted = not (self._config.is_apart or self._is_awaiting_first_hello)
                if is_adopted and _has_outdated_openssl(hello.pid):
                    log.info("restarting the sleeve process, because OpenSSL has been updated")
                elif hello.version == VERSION:
                    log.info("sleeve connected", extra=fields(pid=hello.pid, started=self._is_awaiting_first_hello))
                    self._is_awaiting_first_hello = False
                    return stream, reader
                if self._config.is_apart:
                    await stream.aclose()
                    raise EnvironmentFailure(
                        "the sleeve process runs a different version than the router; restart weave-sleeve"
                    )
                async with stream:
                    await _quit_and_wait(stream)
                stream = None

    async def _connect_to_standalone(self) -> trio.SocketStream:
        """Wait until the standalone sleeve process is listening, and return a connection to it."""
        while True:
            stream = await _try_connect(self._config.socket)
            if stream is not None:
                return stream
            missing = (
                f"no sleeve listens at {self._config.socket}, and this router does not start one "
                "(--sleeve-apart); is weave-sleeve running on this host?"
            )
            if self.failure != missing:
                log.warning("waiting for the sleeve process to accept connections", extra=fields(reason=missing))
            self.failure = missing
            await trio.sleep(_CONNECT_INTERVAL_S)

    async def _start_if_needed(self) -> None:
        """Start a sleeve process, unless the previously started process is still running."""
        if self._process is not None and self._process.poll() is None:
            return
        if self._process is not None and self._is_awaiting_first_hello:
            self._is_awaiting_first_hello = False
            raise EnvironmentFailure(
                f"the sleeve process exited with status {self._process.returncode}; its output is in the router's log"
            )
        self._process = await self._start_process()
        self._is_awaiting_first_hello = True
        self._process_started_at = trio.current_time()

    async def _kill_if_unresponsive(self) -> None:
        """Kill the started sleeve process if it did not respond in time."""
        process = self._process
        if process is None or process.poll() is not None:
            return
        if trio.current_time() - self._process_started_at > limits.START_DEADLINE_S:
            log.warning("the sleeve process did not start in time; killing it", extra=fields(pid=process.pid))
            process.kill()
            await process.wait()
            self._is_awaiting_first_hello = False

    async def _start_process(self) -> trio.Process:
        config = self._config
        argv = sleeve_command(config.socket, config.device, config.listen, config.port, config.most)
        self.starts += 1
        # A new session: a signal to the router's process group must not end the sleeve.
        return await trio.lowlevel.open_process(argv, stdin=subprocess.DEVNULL, start_new_session=True)

    async def _read_initial_sync(
        self, stream: trio.SocketStream, reader: MessageReader
    ) -> tuple[ProcessInfo, RunningSleeveConfig]:
        peers: list[PeerConfig] = []
        macs: dict[bytes, str] = {}
        with trio.fail_after(limits.HELLO_DEADLINE_S):
            while True:
                data = await stream.receive_some(_READ_BYTES)
                if not data:
                    raise RemoteError("the sleeve process closed its control socket before reporting its version")
                for message in reader.feed(data):
                    match message:
                        case PeerListChunk():
                            peers += message.peers
                        case MacUpdate():
                            macs.update(message.mac_peer_pairs)
                        case ProcessInfo():
                            return message, RunningSleeveConfig(tuple(peers), macs)
                        case Keys() | Quit() | SleeveStatus():
                            raise RemoteError("the sleeve process sent an unexpected message instead of its version")

    async def _write_messages(self, stream: trio.SocketStream) -> None:
        while True:
            messages = self._outbox
            self._outbox = []
            self._outbox_nonempty = trio.Event()
            try:
                for message in messages:
                    await stream.send_all(encode_with_length(message))
            except trio.BrokenResourceError:
                return  # `_read_messages` reports it
            if not self._outbox:
                await self._outbox_nonempty.wait()

    async def _read_messages(self, stream: trio.SocketStream, reader: MessageReader) -> RemoteError:
        """Read messages from the sleeve process until the connection ends; return the reason for the disconnect."""
        while True:
            try:
                data = await stream.receive_some(_READ_BYTES)
                if not data:
                    return RemoteError("the sleeve process closed its control socket")
                for message in reader.feed(data):
                    if isinstance(message, SleeveStatus):
                        self._update_status(message)
            except RemoteError as exc:
                return exc
            except trio.BrokenResourceError:
                return RemoteError("the sleeve process closed its control socket")

    # -- helpers -------------------------------------------------------------------------------------------------

    def _update_status(self, status: SleeveStatus) -> None:
        before = {name: (peer.established, peer.idle, peer.address) for name, peer in self.statuses.items()}
        self.statuses = {peer.name: peer for peer in status.peers}
        self.counters = status.counters
        self.has_fast_path = status.has_fast_path
        if before != {name: (peer.established, peer.idle, peer.address) for name, peer in self.statuses.items()}:
            self.on_change()

    def _on_disconnect(self) -> None:
        self._is_connected = False
        if self.statuses:
            self.statuses = {}
            self.on_change()

    def _send(self, messages: Sequence[Message]) -> None:
        if self._is_connected:
            self._outbox += messages
            self._outbox_nonempty.set()


async def end_sleeve(socket: Path) -> None:
    """Stop a running sleeve process and wait for it to exit."""
    stream = await _try_connect(socket)
    if stream is None:
        return
    with trio.move_on_after(limits.QUIT_DEADLINE_S):
        async with stream:
            await _quit_and_wait(stream)


def _has_outdated_openssl(pid: int) -> bool:
    """Return whether the libcrypto that a process has loaded has since been replaced on disk."""
    try:
        mappings = read_process_file(pid, "maps").splitlines()
    except OSError:  # the sleeve has exited, or is in another PID namespace
        return False
    return any(b"/libcrypto.so" in mapping and mapping.endswith(b" (deleted)") for mapping in mappings)


async def _try_connect(path: Path) -> trio.SocketStream | None:
    """Return a connection, or None if no process is listening."""
    try:
        return await trio.open_unix_socket(str(path))
    except OSError:
        return None


async def _quit_and_wait(stream: trio.SocketStream) -> None:
    """Send `Quit` to a sleeve process and wait until it has exited."""
    try:
        await stream.send_all(encode_with_length(Quit()))
        while await stream.receive_some(_READ_BYTES):
            pass
    except trio.BrokenResourceError:
        pass
