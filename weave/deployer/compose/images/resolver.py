"""Choose the content of each image, and plan how the hosts get it. No I/O.

All hosts of one platform get one content for one name. The first of these sources decides:

1. The service's pin, in a rollback.
2. A build.
3. A pull, if `--pull` or `pull_policy` asks for one.
4. The pin of the newest release, unless the operator has since moved the tag on all hosts.
5. The running containers, at adoption.
6. The hosts' tag, which is pulled if no host has it.

The result of a `Fetch` is unknown in advance, so the caller runs the fetches, reads the hosts, and plans again.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from weave.deployer.compose.images.pins import (
    Pin,
    canonicalize,
    make_pin,
    read_pin,
    read_pull_policy,
    unify_images,
    with_pins,
)
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import Container, HostState, Image
from weave.errors import LocalError

_PULLS_ONLY_IF_MISSING = (None, "missing", "if_not_present", "never")
_FIX = "`weave compose up --pull` gives all hosts the registry's version"


@dataclass(frozen=True, slots=True)
class Pull:
    """Pull an image by its tag or its digest."""

    host: str
    reference: str
    platform: str
    """Empty for the host's platform."""

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"pull {self.reference}"


@dataclass(frozen=True, slots=True)
class Build:
    """Build an image on a host."""

    host: str
    name: str

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"build {self.name}"


@dataclass(frozen=True, slots=True)
class Tag:
    """Pin an image that a host has."""

    host: str
    source: str
    """The image's ID, or the pin under which it has just been sent; the two image stores give it different IDs."""
    pin: Pin

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"pin {self.pin.name}"


@dataclass(frozen=True, slots=True)
class Send:
    """Send the layers that a host lacks of an image of the operator's Docker, and pin the image."""

    host: str
    image: Image
    pin: Pin
    platform: str

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"send {self.pin.name}"


@dataclass(frozen=True, slots=True)
class Adopt:
    """Add pins to a host's current release, so that a rollback returns to the images that run now."""

    host: str
    number: int
    release: Release

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"add the pins to release {self.number}"


type Fetch = Pull | Build
type ImageStep = Fetch | Tag | Send | Adopt


@dataclass(frozen=True, slots=True)
class ImageRequest:
    """The sources of a deployment's images."""

    pulls: bool = False
    built: Mapping[tuple[str, str], Image] = field(default_factory=dict)
    """The images of the operator's Docker, by name and platform."""
    built_on_hosts: Sequence[str] = ()
    """The names of the images that the hosts build, in the order of their dependencies."""
    fetched: Collection[Fetch] = ()
    """The fetches that have run."""


@dataclass(frozen=True, slots=True)
class ImagePlan:
    """Releases with pins, and the steps after which the hosts have those pins. It is final without a `Fetch`."""

    releases: Mapping[str, Release]
    states: Mapping[str, HostState]
    """The hosts as they are after the steps."""
    steps: Sequence[ImageStep]
    """The fetches come first."""
    tags: Mapping[str, Mapping[str, str]]
    """The next `Record.tags` of each host."""
    notes: Mapping[str, Sequence[str]]
    """Further lines for each host's printed plan."""


@dataclass(frozen=True, slots=True)
class _Use:
    host: str
    service: str
    name: str
    platform: str
    explicit_platform: str
    pull_policy: str | None
    pin: Pin | None
    is_started: bool


def plan_images(
    project: str,
    request: ImageRequest,
    releases: Mapping[str, Release],
    states: Mapping[str, HostState],
    scope: Collection[str],
) -> ImagePlan:
    """Pin the services of `scope`, or all if it is empty; raise `LocalError` if hosts would run different content."""
    return _Resolver(project, request, states).plan(releases, scope)


class _Resolver:
    def __init__(self, project: str, request: ImageRequest, states: Mapping[str, HostState]) -> None:
        self._project = project
        self._request = request
        self._states = states
        self._images = unify_images(states)
        self._releases = {host: dict(state.releases) for host, state in states.items()}
        self._seen_tags: dict[str, dict[str, str]] = {host: {} for host in states}
        self._fetches: list[Fetch] = []
        self._steps: list[Tag | Send | Adopt] = []
        self._notes: dict[str, set[str]] = {host: set() for host in states}

    def plan(self, releases: Mapping[str, Release], scope: Collection[str]) -> ImagePlan:
        if any(release.services for release in releases.values()):
            for host in self._states:
                self._adopt(host)
        uses = [use for host, release in releases.items() for use in self._list_uses(host, release)]
        selected = [use for use in uses if not scope or use.service in scope]
        pins: dict[str, dict[str, Pin]] = {host: {} for host in releases}
        peers = defaultdict(list)
        for use in selected:
            peers[use.name, use.platform].append(use)
        choices: dict[tuple[_Use, Pin | None], Pin | None] = {}
        for use in selected:
            key = (replace(use, service=""), self._guess(use))  # many services may share one image
            if key not in choices:
                choices[key] = self._select(use, peers[use.name, use.platform])
            if pin := choices[key]:
                self._provide(use, pin)
                pins[use.host][use.service] = pin
        states = {
            host: replace(state, images=self._images[host], releases=self._releases[host])
            for host, state in self._states.items()
        }
        order = {name: position for position, name in enumerate(self._request.built_on_hosts)}
        fetches = list(dict.fromkeys(self._fetches))
        fetches.sort(key=lambda fetch: order[fetch.name] if isinstance(fetch, Build) else -1)
        return ImagePlan(
            releases={host: with_pins(release, pins[host]) for host, release in releases.items()},
            states=states,
            steps=[*fetches, *self._steps],
            tags={host: self._list_seen_tags(host, uses) for host in self._states},
            notes={host: sorted(notes) for host, notes in self._notes.items()},
        )

    def _list_uses(self, host: str, release: Release) -> Iterator[_Use]:
        for service, definition in release.services.items():
            pin = read_pin(definition)
            yield _Use(
                host=host,
                service=service,
                name=pin.name if pin else canonicalize(release.image_of(service)),
                platform=definition.get("platform") or self._states[host].platform,
                explicit_platform=definition.get("platform", ""),
                pull_policy=read_pull_policy(definition),
                pin=pin,
                is_started=service in release.active and release.scale_of(service) > 0,
            )

    def _list_seen_tags(self, host: str, uses: Iterable[_Use]) -> dict[str, str]:
        names = {use.name for use in uses if use.host == host}
        seen = {**self._states[host].record.tags, **self._seen_tags[host]}
        return {name: content for name, content in seen.items() if name in names}

    def _adopt(self, host: str) -> None:
        state, pins = self._states[host], {}
        for use in self._list_uses(host, state.current):
            if use.pin is None and (running := self._list_running(use.name, self._list_containers(use))):
                pins[use.service] = make_pin(self._project, use.name, running[0][1])
                self._provide(use, pins[use.service])
                self._seen_tags[host][use.name] = self._read_tag(use)
        if pins and (number := state.record.current) is not None:
            self._releases[host][number] = with_pins(state.current, pins)
            self._steps.append(Adopt(host, number, self._releases[host][number]))

    def _select(self, use: _Use, peers: Sequence[_Use]) -> Pin | None:
        """Return a service's pin; None if it depends on a fetch, or if no started service has that image."""
        if use.pin:
            return use.pin
        if image := self._request.built.get((use.name, use.platform)):
            return make_pin(self._project, use.name, image, is_built=True)
        if use.name in self._request.built_on_hosts:
            if not self._has_fetched([Build(use.host, use.name)]):
                return self._guess(use)
            return make_pin(self._project, use.name, self._images[use.host][use.name], is_built=True)
        if not any(peer.is_started for peer in peers):
            return None
        self._seen_tags[use.host][use.name] = self._read_tag(use)
        stored = self._list_stored(use)
        pullers = [peer for peer in peers if peer.pull_policy != "never"]
        pulls = [Pull(peer.host, peer.name, peer.explicit_platform) for peer in pullers]
        if self._request.pulls or any(peer.pull_policy not in _PULLS_ONLY_IF_MISSING for peer in peers):
            if not self._has_fetched(pulls):
                return self._guess(use)
            pin = self._require_one(use, self._list_tagged(pullers[:1] or peers))
        elif stored:
            pin = self._keep_or_follow_tag(use, peers, stored)
        elif images := self._list_adopted(peers) or self._list_tagged(peers):
            pin = self._require_one(use, images)
        elif self._has_fetched(pulls):
            pin = self._require_one(use, [])
        else:
            return None
        if self._read_tag(use) not in ("", pin.content):
            self._notes[use.host].add(f"{use.name} stays pinned, although this host's tag differs; --pull updates it")
        return next((old for _, old in stored if old.tag == pin.tag), pin)

    def _guess(self, use: _Use) -> Pin | None:
        """Expect that a fetch changes nothing, so that the printed plan has only certain changes."""
        current = replace(self._states[use.host], releases=self._releases[use.host]).current
        pin = read_pin(current.services.get(use.service, {}))
        return pin if pin and pin.name == use.name and pin.tag in self._images[use.host] else None

    def _list_stored(self, use: _Use) -> list[tuple[str, Pin]]:
        """Return the hosts and the pins of an image in the newest release that has it.

        An unfinished release counts, because its version may already have migrated a service's data.
        """
        rows = self._stored_pins.get((use.name, use.platform), ())
        newest = max((number for number, _, _ in rows), default=0)
        return [(host, pin) for number, host, pin in rows if number == newest]

    @cached_property
    def _stored_pins(self) -> Mapping[tuple[str, str], Collection[tuple[int, str, Pin]]]:
        """Return the release, the host and the pin of each pulled image, by name and platform."""
        rows: defaultdict[tuple[str, str], dict[tuple[int, str, Pin], None]] = defaultdict(dict)
        for host, state in self._states.items():
            for number in (state.record.current, state.pending):
                for use in self._list_uses(host, state.get_release(number)):
                    if number is not None and use.pin and not use.pin.is_built:
                        rows[use.name, use.platform][number, host, use.pin] = None
        return rows

    def _keep_or_follow_tag(self, use: _Use, peers: Sequence[_Use], stored: Sequence[tuple[str, Pin]]) -> Pin:
        """Follow only the hosts that already run the image: a further host's tag may be of any age."""
        owners = [peer for peer in peers if peer.host in dict(stored)]
        tags = {self._read_tag(peer) for peer in owners}
        is_moved = any(self._read_tag(peer) != self._states[peer.host].record.tags.get(peer.name) for peer in owners)
        is_ambiguous = len({pin.tag for _, pin in stored}) > 1  # as after `up SERVICE`
        if len(tags) == 1 and "" not in tags and (is_moved or is_ambiguous):
            return self._require_one(use, self._list_tagged(owners))
        if is_ambiguous:
            raise _refuse_difference(use.name, [(host, pin.content) for host, pin in stored])
        return stored[0][1]

    def _require_one(self, use: _Use, images: Sequence[tuple[str, Image]]) -> Pin:
        if not images:
            raise LocalError(f"{use.host} lacks the image {use.name}, and {use.service} has `pull_policy: never`")
        if len({image.content for _, image in images}) > 1:
            raise _refuse_difference(use.name, [(host, image.content) for host, image in images])
        return make_pin(self._project, use.name, images[0][1])

    def _list_containers(self, use: _Use) -> list[tuple[str, Container]]:
        return [(use.host, container) for container in self._states[use.host].containers_of(use.service)]

    def _list_adopted(self, peers: Sequence[_Use]) -> list[tuple[str, Image]]:
        """Return the images that these services run, also on a host that they leave."""
        containers = [
            row
            for peer in peers
            for host, state in self._states.items()
            if (peer.explicit_platform or state.platform) == peer.platform
            for row in self._list_containers(replace(peer, host=host))
        ]
        return self._list_running(peers[0].name, containers)

    def _list_running(self, name: str, containers: Iterable[tuple[str, Container]]) -> list[tuple[str, Image]]:
        """Return the images of the containers that were created without a pin. A live container takes precedence."""
        rows = [
            (host, container.is_live, self._images[host][container.image_id])
            for host, container in containers
            if canonicalize(container.image) == name and container.image_id in self._images[host]
        ]
        has_live = any(is_live for _, is_live, _ in rows)
        return [(host, image) for host, is_live, image in rows if is_live == has_live]

    def _list_tagged(self, uses: Iterable[_Use]) -> list[tuple[str, Image]]:
        return [(use.host, self._images[use.host][use.name]) for use in uses if use.name in self._images[use.host]]

    def _read_tag(self, use: _Use) -> str:
        return "".join(image.content for _, image in self._list_tagged([use]))

    def _has_fetched(self, fetches: Iterable[Fetch]) -> bool:
        """Return whether these fetches have run, and plan those that have not."""
        missing = [fetch for fetch in fetches if fetch not in self._request.fetched]
        self._fetches += missing
        return not missing

    def _provide(self, use: _Use, pin: Pin) -> None:
        """Plan how a host gets a pin. Images never pass from host to host, because `docker save` can omit layers."""
        images = self._images[use.host]
        if pin.tag in images:
            return
        running = [images[row.image_id] for _, row in self._list_containers(use) if row.image_id in images]
        built = self._request.built.get((use.name, use.platform))
        if own := next((image for image in (*running, *images.values()) if image.content == pin.content), None):
            images[pin.tag] = own
            sent = (
                step for step in self._steps if isinstance(step, Send) and (step.host, step.image) == (use.host, own)
            )
            self._steps.append(Tag(use.host, next((step.pin.tag for step in sent), own.id), pin))
        elif built:
            images[pin.tag] = built
            self._steps.append(Send(use.host, built, pin, use.platform))
        elif pin.is_built:
            if use.is_started:
                raise LocalError(f"{use.host} has lost the image {pin.tag}; restore your files, and run `up`")
        elif not self._plan_pull(use, pin) and use.is_started:
            raise LocalError(f"{use.host} cannot get the version of {use.name} that is pinned or runs; {_FIX}")

    def _plan_pull(self, use: _Use, pin: Pin) -> bool:
        """Plan a pull that may yield the pinned content, and return whether there is one."""
        reference = pin.digest or ("" if self._read_tag(use) else use.name)
        if not reference or use.pull_policy == "never":
            return False
        return not self._has_fetched([Pull(use.host, reference, use.explicit_platform)])


def _refuse_difference(name: str, contents: Iterable[tuple[str, str]]) -> LocalError:
    versions = ", ".join(f"{content} on {host}" for host, content in dict.fromkeys(contents))
    return LocalError(f"the hosts have different versions of the image {name} ({versions}); {_FIX}")
