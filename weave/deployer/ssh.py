"""Run shell scripts as root on other hosts, with the operator's `ssh` and its configuration.

Each host gets one login, which all steps share. That ssh has the operator's standard error, so its banners and errors
appear at once. Agents and ports are never forwarded. Arguments are quoted for the remote login shell. Secrets travel
only on standard input, so they appear in no process list.
"""

import ctypes
import json
import os
import select
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from getpass import getpass
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Any

import click

from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.system.progress import Activity, show_progress

STEP_TIMEOUT_S = 120.0
"""The timeout of a login, at which the operator may type a passphrase, and of a step that only reads."""
LONG_STEP_TIMEOUT_S = 3600.0
"""The timeout of a step that uploads or downloads packages or images."""
STALL_TIMEOUT_S = 600.0
"""How long a script with a stream may neither read nor write. After its input, it may unpack or sync gigabytes."""
CHUNK_BYTES = 1 << 16
"""The capacity of a pipe."""
MAX_PASSWORD_BYTES = 1024
"""PAM accepts no longer password."""
SSH_FAILED = 255
"""The exit status of ssh's own failures."""
_OPTIONS = (
    "-a",
    "-x",
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
    "-oControlMaster=no",
    "-oControlPersist=no",
)
"""With `ControlPersist`, ssh would discard the messages of a jump host or a `ProxyCommand`."""
_DEFAULT_OPTIONS = {"connecttimeout none": "-oConnectTimeout=20", "serveraliveinterval 0": "-oServerAliveInterval=15"}
"""The option that replaces each line of `ssh -G`. An option would override the operator's own setting."""
_LOGIN_POLL_S = 0.01
_PR_SET_PDEATHSIG = 1
_PREAMBLE = "PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin:/snap/bin; cd /; "
_MARKER = "weave: output of the step"
"""Separates a script's output from whatever the login shell's startup files print."""


@dataclass(frozen=True, slots=True)
class Result:
    """The exit status and the output of a script."""

    status: int
    stdout: str
    stderr: str


class Host:
    """An ssh destination. `connect` creates it, and closes its connection."""

    def __init__(self, name: str, control_path: Path) -> None:
        if not name or name.startswith("-") or not name.isprintable() or " " in name:
            raise LocalError(f"{name!r} is not an ssh destination; write HOST, USER@HOST or an alias of ~/.ssh/config")
        self.name = name
        self._control_path = control_path
        self._sudo: tuple[str, ...] = ()
        self._password_line = b""
        self._master: subprocess.Popen[bytes] | None = None
        self._default_options: Sequence[str] = ()

    def say(self, text: str) -> None:
        """Print each line of a text after the host's name. The text may be the host's, so it cannot move the cursor."""
        for line in filter(str.strip, text.splitlines()):
            click.echo(f"{self.name}: {blank_control_characters(line)}")

    def show_progress(self, step: str) -> AbstractContextManager[Activity]:
        """Show a step on this host's progress line. Each call of `run` does that by itself."""
        return show_progress(step, host=self.name)

    def read_hostname(self) -> str:
        """Return the `HostName` that the ssh configuration has for this destination."""
        return next((line.split()[1] for line in self._read_settings() if line.startswith("hostname ")), self.name)

    def log_in(self) -> bool:
        """Open the connection, and return whether `sudo` needs a password."""
        script = (
            'if [ "$(id -u)" = 0 ]; then echo root; elif sudo -kn sh -c :; then echo sudo; else command -v sudo; fi'
        )
        self._default_options = [_DEFAULT_OPTIONS[line] for line in self._read_settings() if line in _DEFAULT_OPTIONS]
        self._start_master()
        result = self.run("log in", script)
        access = result.stdout.strip()
        if not access:
            raise LocalError(f"{self.name}: the user is not root, and sudo is not installed; log in as root")
        self._sudo = () if access == "root" else ("sudo", "-n")
        return access not in ("root", "sudo")

    def use_sudo_password(self, password: str) -> Result:
        """Pass a password to `sudo` from now on, and return the result of a trial."""
        self._sudo = ("sudo", "-kSp", "")  # without a cached credential, sudo always consumes the password's line
        self._password_line = os.fsencode(f"{password}\n")
        return self.run("run sudo", ":")

    def run(
        self, step: str, script: str, *arguments: str, stdin: bytes = b"", timeout_s: float = STEP_TIMEOUT_S
    ) -> Result:
        """Run a script with `sh -e`. Raise `EnvironmentFailure` only if ssh fails. `step` is an imperative."""
        command = _remote_command(self._sudo, f"echo {_MARKER}; {script}", arguments)
        with self.show_progress(step):
            result = self._run_ssh(step, [*self._ssh_argv("-T"), command], self._password_line + stdin, timeout_s)
        _, marker, output = result.stdout.partition(f"{_MARKER}\n")
        if not marker and not self._sudo:  # the server has run something else, such as `nologin`
            self.require_success(step, Result(result.status or 1, result.stdout, result.stderr))
        return Result(result.status, output, result.stderr)

    def read(self, step: str, script: str, *arguments: str) -> str:
        """Run a script that must succeed, and return its output."""
        return self.require_success(step, self.run(step, script, *arguments)).stdout

    def read_json(self, step: str, script: str, *arguments: str) -> Any:
        """Run a script that must succeed, and parse its output."""
        return self.parse_json(step, self.read(step, script, *arguments))

    def parse_json(self, step: str, output: str) -> Any:
        """Parse the output of a step."""
        try:
            return json.loads(output)
        except (ValueError, RecursionError) as exc:
            raise EnvironmentFailure(f"{self.name}: cannot {step}: the output is not JSON: {exc}") from exc

    def attempt(self, step: str, script: str, *arguments: str, stdin: bytes = b"") -> Result:
        """Announce a step that may take long, and run it."""
        self.say(step)
        return self.run(step, script, *arguments, stdin=stdin, timeout_s=LONG_STEP_TIMEOUT_S)

    def perform(self, step: str, script: str, *arguments: str, stdin: bytes = b"") -> Result:
        """Announce and run a step that must succeed."""
        return self.require_success(step, self.attempt(step, script, *arguments, stdin=stdin))

    def require_success(self, step: str, result: Result) -> Result:
        """Return a successful result. Otherwise print the script's output, and raise `EnvironmentFailure`."""
        if result.status:
            self.say(f"{result.stdout}\n{result.stderr}")
            raise EnvironmentFailure(f"{self.name}: cannot {step}: {_last_line(result)}")
        return result

    def run_attached(self, script: str, *arguments: str) -> int:
        """Run a script with this process's input and output, without a timeout; return its exit status."""
        if sys.stdin.isatty() and sys.stdout.isatty():
            command = _remote_command(self._sudo[:1], script, arguments)  # sudo prompts on the terminal
            return subprocess.call([*self._ssh_argv("-t"), command])
        argv = [*self._ssh_argv("-T"), _remote_command(self._sudo, script, arguments)]
        if not self._password_line:
            return subprocess.call(argv)
        with subprocess.Popen(argv, stdin=subprocess.PIPE, bufsize=0) as ssh:
            assert ssh.stdin is not None
            ssh.stdin.write(self._password_line)
            with subprocess.Popen(["cat"], stdout=ssh.stdin) as cat:
                ssh.stdin.close()
                status = ssh.wait()
                cat.kill()
        return status

    def pipe(
        self, step: str, script: str, *arguments: str, stdin: Iterable[bytes] = (), stall_s: float = STALL_TIMEOUT_S
    ) -> Generator[bytes]:
        """Run a script while the caller iterates: feed it `stdin`, and yield its output. Neither is kept in memory.

        `stdin` may be the `pipe` of another host. Raise `EnvironmentFailure` if the script fails or stalls.
        """
        command = _remote_command(self._sudo, f"echo {_MARKER}; {script}", arguments)
        argv = [*self._ssh_argv("-T"), command]
        chunks = chain([self._password_line], stdin)
        with (
            TemporaryFile() as errors,
            subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, bufsize=0) as ssh,
        ):
            try:
                yield from _skip_to_marker(_exchange(ssh, chunks, stall_s))
                status = ssh.wait(stall_s)
            except (TimeoutError, subprocess.TimeoutExpired) as exc:
                raise EnvironmentFailure(f"{self.name}: cannot {step}: stalled for {stall_s:.0f} s") from exc
            finally:
                ssh.terminate()
            errors.seek(max(0, errors.tell() - CHUNK_BYTES))
            self.require_success(step, Result(status, "", errors.read().decode(errors="replace")))
        for _ in chunks:  # a script may stop reading early, and its source reports a failure only at the end
            pass

    @contextmanager
    def stream(self, script: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run a script without a timeout. The caller has its input and output; its errors go to standard error."""
        command = _remote_command(self._sudo, f"echo {_MARKER}; {script}", arguments)
        argv = [*self._ssh_argv("-T"), command]
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as ssh:
            assert ssh.stdin is not None
            assert ssh.stdout is not None
            try:
                ssh.stdin.write(self._password_line)
                ssh.stdin.flush()
                for line in ssh.stdout:
                    if line.endswith(f"{_MARKER}\n".encode()):
                        break
                yield ssh
            finally:
                ssh.terminate()

    def close(self) -> None:
        """End the shared connection."""
        if self._master is None:
            return
        self._master.terminate()
        self._master.wait(STEP_TIMEOUT_S)
        if self._control_path.exists():  # `ssh` is a wrapper, whose child has not got the signal
            subprocess.run(self._ssh_argv("-Oexit"), capture_output=True, timeout=STEP_TIMEOUT_S, check=False)

    def _read_settings(self) -> list[str]:
        return self._run_ssh("read the ssh configuration", self._ssh_argv("-G")).stdout.splitlines()

    def _start_master(self) -> None:
        """Open the shared connection. ssh creates its socket once the server has accepted the login."""
        self._master = subprocess.Popen(
            self._ssh_argv("-N", "-oControlMaster=yes"),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            preexec_fn=_tie_to_parent,  # noqa: PLW1509  # logins precede all threads
        )
        deadline = time.monotonic() + STEP_TIMEOUT_S
        while self._master.poll() is None and not self._control_path.exists():
            if time.monotonic() >= deadline:
                raise EnvironmentFailure(f"{self.name}: cannot log in within {STEP_TIMEOUT_S:.0f} s")
            time.sleep(_LOGIN_POLL_S)
        if self._master.returncode:
            raise EnvironmentFailure(f"{self.name}: cannot log in: ssh has failed, see its message above")

    def _ssh_argv(self, *options: str) -> list[str]:
        return ["ssh", *options, *_OPTIONS, *self._default_options, "-S", str(self._control_path), "--", self.name]

    def _run_ssh(self, step: str, argv: Sequence[str], stdin: bytes = b"", timeout_s: float = STEP_TIMEOUT_S) -> Result:
        try:
            done = subprocess.run(argv, input=stdin, capture_output=True, timeout=timeout_s, check=False)
        except subprocess.TimeoutExpired as exc:
            raise EnvironmentFailure(f"{self.name}: cannot {step}: no result within {timeout_s:.0f} s") from exc
        result = Result(done.returncode, done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace"))
        if result.status == SSH_FAILED:  # the partial output of a step may have secrets
            self.require_success(step, Result(result.status, result.stdout.partition(_MARKER)[0], result.stderr))
        return result


class OperatorShell(Host):
    """Runs the scripts on the operator's own machine, as the operator."""

    def __init__(self) -> None:
        super().__init__("localhost", Path())

    def _ssh_argv(self, *_options: str) -> list[str]:
        return ["sh", "-c"]


def blank_control_characters(text: str) -> str:
    """Return a host's text in a form that cannot move the cursor."""
    return "".join(char if char.isprintable() else " " for char in text)


def _exchange(ssh: subprocess.Popen[bytes], chunks: Iterator[bytes], stall_s: float) -> Iterator[bytes]:
    """Write chunks to a process, and yield its output until that ends. Raise `TimeoutError` if it stalls."""
    assert ssh.stdin is not None
    assert ssh.stdout is not None
    os.set_blocking(ssh.stdin.fileno(), False)
    unsent = memoryview(b"")
    while True:
        writers = [] if ssh.stdin.closed else [ssh.stdin]
        readable, writable, _ = select.select([ssh.stdout], writers, [], stall_s)
        if readable:
            if not (output := ssh.stdout.read(CHUNK_BYTES)):
                ssh.stdin.close()
                return
            yield output
        elif not writable:
            raise TimeoutError
        elif unsent := unsent or memoryview(next(filter(None, chunks), b"")):
            try:
                unsent = unsent[os.write(ssh.stdin.fileno(), unsent) :]
            except BrokenPipeError:  # the exit status has the reason
                ssh.stdin.close()
        else:
            ssh.stdin.close()


def _skip_to_marker(output: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the part of ssh's output that a script has written."""
    marker, head = f"{_MARKER}\n".encode(), b""
    for chunk in output:
        head = head[-len(marker) :] + chunk
        if marker in head:
            yield from filter(None, chain([head.partition(marker)[2]], output))


def _tie_to_parent() -> None:
    """End with weave, but not at Ctrl-C, after which weave still needs the connection to release its locks."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if sys.platform == "linux":  # elsewhere, only `Host.close` and a hangup end the connection
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


def _remote_command(sudo: Sequence[str], script: str, arguments: Sequence[str]) -> str:
    return shlex.join([*sudo, "sh", "-ec", _PREAMBLE + script, "sh", *arguments])


def _last_line(result: Result) -> str:
    lines = (result.stderr.strip() or result.stdout.strip()).splitlines()
    return "".join(filter(str.isprintable, lines[-1])) if lines else f"exit status {result.status}"


@contextmanager
def connect(
    names: Sequence[str], *, asks_for_password: bool = True, optional: Collection[str] = ()
) -> Iterator[list[Host]]:
    """Log in to all hosts, and become root there. Ask once for the password of all hosts whose `sudo` needs one.

    An `optional` host that is unreachable is reported, and left out. Raise `LocalError` if a user cannot become root.
    """
    if shutil.which("ssh") is None:
        raise EnvironmentFailure("ssh is not installed; install OpenSSH's client (Debian: apt install openssh-client)")
    with ExitStack() as stack:
        directory = stack.enter_context(TemporaryDirectory(prefix="weave-", dir="/tmp"))  # a socket's path is short
        hosts, sudo_hosts = [], []
        for host in [Host(name, Path(directory, str(number))) for number, name in enumerate(names)]:
            stack.callback(host.close)
            try:
                if host.log_in():
                    sudo_hosts.append(host)
            except WeaveError as exc:
                if host.name not in optional:
                    raise
                click.echo(exc, err=True)
            else:
                hosts.append(host)
        if sudo_hosts and asks_for_password:
            _authenticate(sudo_hosts)
        yield hosts


def _authenticate(hosts: Sequence[Host]) -> None:
    """Try one password on all hosts, and ask again for each host that has another password."""
    password = _read_password(", ".join(host.name for host in hosts))
    for host in hosts:
        result = host.use_sudo_password(password)
        if result.status and (other := _read_password(f"{host.name}, which has refused the first password")):
            result = host.use_sudo_password(other)
        if result.status:
            raise LocalError(
                f"{host.name}: cannot run sudo: {_last_line(result)}; weave needs root there, also for a user in the "
                "group docker. Log in as root, or as a user whom sudo admits"
            )


def _read_password(subject: str) -> str:
    """Prompt on the terminal. Without a terminal, read one line of standard input, and leave the rest unread."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        line = bytearray()
        while len(line) < MAX_PASSWORD_BYTES and (byte := os.read(0, 1)) not in (b"", b"\n"):
            line += byte
        return os.fsdecode(bytes(line).removesuffix(b"\r"))
    return getpass(f"Password of sudo on {subject}: ")
