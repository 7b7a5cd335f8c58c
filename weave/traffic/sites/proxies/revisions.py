"""Find out which configuration a Traefik has loaded, and which options it does not know. No I/O.

Traefik rejects a whole document for one unknown option, keeps its routes, and continues to poll. It reveals neither
that nor its version. So each document has a service whose health check requests the document's revision from the
provider. Only a loaded document causes that request.

Every supported Traefik knows the options of Traefik 2.11. A container's newer options are its *option set*. If a
Traefik does not load a document, the option sets that it has never loaded are suspects. Their containers are left out,
and several suspects are tried one at a time.
"""

import json
import zlib
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import blake2s

from weave.api.traffic.sites import PROVIDER_PORT, ProxyType
from weave.traffic.sites.gossip import MAX_LABELS
from weave.traffic.sites.routing.definitions import Definition
from weave.traffic.sites.traefik.labels import Options
from weave.traffic.sites.traefik.objects import ROUTERS, SERVICES

REVISION_PATH = "/loaded/"
REVISION_NAME = "weave:revision"
"""The name of the service, and the prefix of its routers. No label can define a name with a colon."""
HEALTH_CHECK = {"interval": "1s", "timeout": "900ms"}
"""Each reload restarts the interval, so it is shorter than Traefik's throttle of 2 s."""
LOAD_TIMEOUT_S = 10.0
"""Three times the time that a load needs: Traefik's throttle, and one health check interval."""
MIN_POLLS = 3
"""The polls that show that a Traefik has had the CPU during the timeout."""
MAX_POLLED_REVISIONS = 16
GZIP_WINDOW = 31
"""The argument with which zlib writes the gzip format."""


@dataclass(frozen=True)
class Document:
    """A configuration for Traefik."""

    body: bytes = field(repr=False)
    revision: str = ""
    """Empty for a document without a host name, whose load Traefik cannot confirm."""
    option_sets: frozenset[str] = frozenset()

    @cached_property
    def compressed(self) -> bytes:
        """Return the body in the gzip format, which Traefik accepts. A poll then takes one write."""
        return zlib.compress(self.body, 1, GZIP_WINDOW)


def build_document(config: Options, definitions: Collection[Definition]) -> Document:
    """Return a configuration with its revision service. `definitions` are the objects of the configuration."""
    option_sets = frozenset(member.option_set for row in definitions for member in row.servers) - {""}
    routers = dict(_build_revision_routers(definitions))
    if not routers:
        return Document(_encode(config), option_sets=option_sets)
    revision = blake2s(_encode(config), digest_size=8).hexdigest()
    balancer = {
        "servers": [{"url": f"http://127.0.0.1:{PROVIDER_PORT}"}],
        "healthcheck": {"path": REVISION_PATH + revision, **HEALTH_CHECK},
    }
    http = config["http"] | {
        ROUTERS: config["http"][ROUTERS] | routers,
        SERVICES: config["http"].get(SERVICES, {}) | {REVISION_NAME: {"loadbalancer": balancer}},
    }
    return Document(_encode(config | {"http": http}), revision, option_sets)


def _build_revision_routers(definitions: Iterable[Definition]) -> Iterator[tuple[str, Options]]:
    """Yield routers that match no request. Traefik checks only the services of routers with a valid entry point.

    Each has the host name, the entry points and the TLS settings of another router. Any other router would change how
    an entry point handles TLS, or make Traefik request another certificate.
    """
    routers = (row.proxy_object for row in definitions if row.applies_to(ProxyType.TRAEFIK))
    by_entry_points = {
        str(router.options.get("entrypoints")): router
        for router in sorted(routers, key=lambda router: router.name)
        if router.is_http_router and router.rule.host_names
    }
    for number, router in enumerate(by_entry_points.values(), 1):
        host = f"Host(`{min(router.rule.host_names)}`)"
        listener = {key: value for key, value in router.options.items() if key in ("entrypoints", "tls")}
        yield f"{REVISION_NAME}{number}", listener | {"rule": f"{host} && !{host}", "service": REVISION_NAME}


def _encode(config: Options) -> bytes:
    # Traefik parses the JSON as YAML, which has no escapes for surrogate pairs.
    return json.dumps(config, ensure_ascii=False, sort_keys=True).encode()


@dataclass(slots=True)
class _Wait:
    """The polls of a document that a Traefik has not confirmed."""

    suspects: frozenset[str]
    started_at: float
    poll_count: int = 0


class LoadTracker:
    """Compares the documents that one Traefik process has polled with the revisions that it has confirmed."""

    def __init__(self) -> None:
        self.is_stuck = False
        """The Traefik polls, but does not load its document, and no option explains that."""
        self.polled: Document | None = None
        self._loaded_revision = ""
        self._sets_by_revision: dict[str, frozenset[str]] = {}
        self._loaded_sets: set[str] = set()
        self._rejected_sets: set[str] = set()
        self._untried_sets: list[str] = []
        self._wait: _Wait | None = None

    @property
    def omitted_sets(self) -> tuple[str, ...]:
        """Return the option sets whose containers the next document must omit."""
        return tuple(sorted({*self._rejected_sets, *self._untried_sets} - self._loaded_sets))[:MAX_LABELS]

    def has_loaded(self, document: Document) -> bool:
        """Return whether the Traefik serves a document."""
        return document.revision == self._loaded_revision if document.revision else document == self.polled

    def answer_poll(self, document: Document, now: float) -> Document:
        """Return the document for a poll. One with suspects stays until its result, however often the sites change."""
        if self.polled and self._wait and self._wait.suspects and self._wait.suspects.isdisjoint(self.omitted_sets):
            document = self.polled
        self._record_poll(document, now)
        return document

    def _record_poll(self, document: Document, now: float) -> None:
        if document != self.polled:
            self.polled, self._wait = document, None
        self._sets_by_revision[document.revision] = document.option_sets
        if len(self._sets_by_revision) > MAX_POLLED_REVISIONS:
            del self._sets_by_revision[next(iter(self._sets_by_revision))]
        if self.has_loaded(document):
            self._wait, self.is_stuck = None, False
            del self._untried_sets[:1]
            return
        suspects = document.option_sets - self._loaded_sets
        self._wait = self._wait or _Wait(suspects, now)
        self._wait.poll_count += 1
        if now - self._wait.started_at < LOAD_TIMEOUT_S or self._wait.poll_count < MIN_POLLS:
            return
        self.is_stuck = not suspects
        if len(suspects) == 1:
            self._rejected_sets |= suspects
        else:
            self._untried_sets = sorted({*self._untried_sets, *suspects})

    def record_load(self, revision: str) -> None:
        """Record that the Traefik has confirmed a revision."""
        self._loaded_sets |= self._sets_by_revision.get(revision, set())
        if revision != self._loaded_revision:
            self._loaded_revision, self._wait, self.is_stuck = revision, None, False
