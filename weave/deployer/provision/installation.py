"""Carry out the steps of `weave provision` with the release's install.sh.

Members are upgraded one at a time. New hosts install their packages at the same time, also while the first of them
founds the network: install.sh reads its token only when it joins.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import chain
from tarfile import RECORDSIZE

from weave.deployer.provision.inputs import read_report
from weave.deployer.provision.plan import Action, Release, Step
from weave.deployer.reports import peer_name_of, reached_peers
from weave.deployer.ssh import CHUNK_BYTES, LONG_STEP_TIMEOUT_S, Host
from weave.errors import EnvironmentFailure

REACH_PEERS_S = 60.0
"""How long a restarted router may take to reach its peers. Hosts behind NAT dial again within about 30 s."""
POLL_S = 0.25
MAX_PARALLEL_HOSTS = 8
"""The uploads share the operator's uplink, and each host has one of the inviter's 64 open invitations."""

_INSTALL = f"""
directory=$(mktemp -d /var/tmp/weave-release.XXXXXX); trap 'rm -r "$directory"' EXIT
cd "$directory"; dd bs={RECORDSIZE} count="$1" iflag=fullblock status=none | tar -xf -; shift
if sh ./install.sh "$@" >stdout 2>stderr; then cat stderr; else cat stdout stderr >&2; exit 1; fi
"""
"""Reads the release, and leaves the rest of its input to install.sh, so no process has the token as an argument.

install.sh writes to files, so that it runs to its end even if the connection is lost.
"""


class Installation:
    """One run of `weave provision`. The host of the first step invites the new hosts."""

    def __init__(
        self,
        hosts: Mapping[str, Host],
        steps: Sequence[Step],
        release: Release,
        archives: Mapping[tuple[str, ...], bytes],
        options: Mapping[Action, Sequence[str]],
    ) -> None:
        """`archives` has a tar archive for the files of each step, and `options` the arguments of install.sh."""
        self._hosts = hosts
        self._steps = steps
        self._release = release
        self._archives = archives
        self._options = options
        self._inviter = hosts[steps[0].host.name]

    def run(self) -> None:
        """Bring the release to all hosts, and check the network; raise `EnvironmentFailure` after a failure."""
        if upgrades := self._select(Action.UPGRADE):
            self._require_connected_members()
        for step in upgrades:
            self._upgrade(step)
        with ThreadPoolExecutor(MAX_PARALLEL_HOSTS) as pool:
            founders = [pool.submit(self._found, step) for step in self._select(Action.FOUND)]
            joiners = [pool.submit(self._join, step, founders) for step in self._select(Action.JOIN)]
            try:
                for future in (*founders, *joiners):
                    future.result()
            finally:
                pool.shutdown(cancel_futures=True)
        self._check_network()

    def _select(self, action: Action) -> list[Step]:
        return [step for step in self._steps if step.action is action]

    def _require_connected_members(self) -> None:
        """Refuse to upgrade a partitioned network. Otherwise a repetition would skip the host that has stopped it."""
        facts = (step.host for step in self._steps)
        members = {peer_name_of(host.report): host.name for host in facts if host.report is not None}
        if len(members) > 1:
            first, *others = members
            advice = "nothing was changed; repair the network with `weave check`, or provision one host alone"
            _wait_for_peers(self._hosts[members[first]], {peer: members[peer] for peer in others}, advice)

    def _upgrade(self, step: Step) -> None:
        host = self._hosts[step.host.name]
        before = read_report(host)
        self._run_installer(step, tokens=iter(()))
        advice = "the remaining hosts were not changed; run `weave check` on that host"
        _wait_for_peers(host, {} if before is None else reached_peers(before), advice)

    def _found(self, step: Step) -> None:
        self._run_installer(step, tokens=iter(()))
        _wait_for_peers(self._inviter, {}, "no other host has joined; run `weave check` on that host")

    def _join(self, step: Step, founders: Sequence[Future[None]]) -> None:
        self._run_installer(step, tokens=self._invite(founders))
        inviter = self._inviter.read("read the peer name", "weave report -f Router.Name").strip()
        _wait_for_peers(self._hosts[step.host.name], {inviter: self._inviter.name}, "run `weave check` on that host")

    def _invite(self, founders: Sequence[Future[None]]) -> Iterator[bytes]:
        """Yield a token, once the network exists."""
        for founder in founders:
            founder.result()
        invitation = self._inviter.read_json("create an invitation", "weave invite --json")
        yield f"{invitation['token']}\n".encode()

    def _run_installer(self, step: Step, tokens: Iterator[bytes]) -> None:
        host, archive = self._hosts[step.host.name], self._archives[step.files]
        description = "upload and run install.sh"
        arguments = (str(len(archive) // RECORDSIZE), *self._options.get(step.action, ()))
        host.say(description)
        with host.show_progress(description) as activity:
            chunks = (archive[start : start + CHUNK_BYTES] for start in range(0, len(archive), CHUNK_BYTES))
            stdin = chain(activity.count(chunks), tokens)
            warnings = b"".join(host.pipe(description, _INSTALL, *arguments, stdin=stdin, stall_s=LONG_STEP_TIMEOUT_S))
        host.say(warnings.decode(errors="replace"))
        if (report := read_report(host)) is not None and report["Version"] != self._release.version:
            raise EnvironmentFailure(
                f"{host.name}: the router still runs weave {report['Version']!r} after install.sh; restart it"
            )

    def _check_network(self) -> None:
        host = self._inviter
        result = host.attempt("run weave check", "weave check")
        host.say(f"{result.stdout}\n{result.stderr}")
        if result.status:
            raise EnvironmentFailure(f"{host.name}: all hosts have the release, but `weave check` fails; see above")


def _wait_for_peers(host: Host, peers: Mapping[str, str], advice: str) -> None:
    """Wait until a host's router responds, and reaches these peers. `peers` has the display name of each."""
    step = f"reach {', '.join(sorted(peers.values()))}" if peers else "reach the router"
    host.say(step)
    deadline = time.monotonic() + REACH_PEERS_S
    with host.show_progress("reach the peers"):
        while (report := read_report(host)) is None or not reached_peers(report).keys() >= peers.keys():
            if time.monotonic() >= deadline:
                missing = [] if report is None else [peers[peer] for peer in peers.keys() - reached_peers(report)]
                names = ", ".join(sorted(missing)) or "the router"
                raise EnvironmentFailure(f"{host.name}: cannot reach {names} within {REACH_PEERS_S:.0f} s; {advice}")
            time.sleep(POLL_S)
