"""The list-and-watch state machine for one kind of object, including recovery from failures. No I/O.

    LIST      complete -> WATCH from the list's version
    WATCH     ends normally -> WATCH from the last version seen
    WATCH     ends early or without events -> COMPARE
    WATCH     too old (410), or too large -> LIST
    COMPARE   the server's version is older -> LIST
    COMPARE   otherwise -> WATCH

After any other failure the reflector WAITs with exponential backoff, then resumes. A list restarts if a page is
rejected or keeps failing. Just after an outage, every error is retried quickly, because a starting server reports
versions as expired, denies requests that it will later allow, and does not serve all kinds yet.

COMPARE detects an API server whose etcd was restored from a backup. Such a server has older resource versions, accepts
a watch from the newer version, and sends nothing until it has caught up. The first list may come from the server's
cache (version "0"); later lists must be current, so that the state never moves backwards.

The caller runs the step in `next_action`, and reports the outcome to a method such as `handle_page` or
`handle_failure`. That method returns the changes to the objects. Invariant: after `InitialListDone`, the upserts and
deletions add up to the last list plus the watch events since.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from weave.kube import limits
from weave.kube.backoff import ApiBackoff
from weave.kube.failure import BAD_REQUEST, DENIED, FORBIDDEN, GONE, NOT_FOUND, TOO_LARGE, ApiFailure, status_to_failure
from weave.kube.resource import Object, as_list, as_mapping, as_text, key_of, metadata, resource_version_of

if TYPE_CHECKING:
    from random import Random

OVERLOADED = (429, 503)
CACHED = "0"
"""A list with this resource version may be served from the API server's cache."""


@dataclass(frozen=True, slots=True)
class ListRequest:
    """Request one page of a list from the API server."""

    limit: int
    """The page size; 0 disables pagination."""
    continue_token: str
    resource_version: str = ""
    """Empty requests the current state; `CACHED` accepts the API server's cached state."""


@dataclass(frozen=True, slots=True)
class WatchRequest:
    """Request a watch that starts after this resource version and ends by the deadline."""

    resource_version: str
    server_timeout_s: int
    client_timeout_s: float


@dataclass(frozen=True, slots=True)
class ResourceVersionCheck:
    """List a single object, to learn the server's current resource version."""


@dataclass(frozen=True, slots=True)
class WaitUntil:
    """Send no request until the given time."""

    until: float


type Action = ListRequest | WatchRequest | ResourceVersionCheck | WaitUntil


@dataclass(frozen=True, slots=True)
class ObjectUpserted:
    """An object was created or changed."""

    key: str
    value: Object


@dataclass(frozen=True, slots=True)
class ObjectDeleted:
    """An object was deleted."""

    key: str


@dataclass(frozen=True, slots=True)
class InitialListDone:
    """The reflector has delivered the complete initial list of objects."""


@dataclass(frozen=True, slots=True)
class WatchHealth:
    """The health of the watch. The reflector reports it whenever the health changes."""

    is_healthy: bool
    message: str
    is_kind_absent: bool = False
    """The kind is not installed, and is treated as having no objects."""
    is_forbidden: bool = False
    """RBAC forbids reading the kind."""
    is_denied: bool = False
    """The API server rejects the credentials, or `is_forbidden`. Unlike an outage, that needs an operator."""


type Change = ObjectUpserted | ObjectDeleted | InitialListDone | WatchHealth


class Reflector:
    """The list-and-watch state machine for one kind of object."""

    def __init__(self, kind: str, rng: Random, *, may_be_absent: bool = False) -> None:
        """Create the reflector. With `may_be_absent`, a missing CRD counts as an empty list."""
        self.is_synced = False
        self.relist_count = 0
        self.skipped_object_count = 0
        """The number of invalid lines and objects that were skipped."""
        self._kind = kind
        self._rng = rng
        self._is_kind_optional = may_be_absent
        self._resource_version_by_key: dict[str, str] = {}
        self._keys_in_current_list: set[str] = set()
        self._continue_token = ""
        self._kind_absent_since: float | None = None
        """The time at which the API server first reported the kind as not installed."""
        self._page_size = limits.PAGE_OBJECTS
        self._pagination_failure_count = 0
        self._current_page_failure_count = 0
        """The number of failed requests for the current page."""
        self._resource_version = ""
        """The last resource version seen; empty if a list is needed."""
        self._must_check_for_etcd_restore = False
        """The server's resource version must be checked for a rollback (etcd restore) before the next watch."""
        self._watch_opened_at: float | None = None
        self._has_received_event = False
        self._backoff = ApiBackoff(rng)
        self._has_version_expired = False
        """The server reported a version as expired, and no watch has succeeded since."""
        self._next_action: Action = ListRequest(self._page_size, "", CACHED)
        self._health: WatchHealth | None = None

    @property
    def next_action(self) -> Action:
        """Return the reflector's next step: list, watch, compare resource versions, or wait."""
        return self._next_action

    @property
    def is_watching(self) -> bool:
        """Return whether a watch is open."""
        return self._watch_opened_at is not None

    # --- outcomes of a list --------------------------------------------------------------------------------------

    def handle_page(self, page: object, now: float) -> list[Change]:
        """Process one page of a list response."""
        items = as_mapping(page).get("items")
        if not isinstance(items, list) and items is not None:
            return self.handle_failure(ApiFailure(f"listing {self._kind}", None, "the response is not a list"), now)
        if len(self._keys_in_current_list) + len(as_list(items)) > limits.MAX_OBJECTS:
            many = f"there are more than {limits.MAX_OBJECTS} objects"
            return self.handle_failure(ApiFailure(f"listing {self._kind}", TOO_LARGE, many), now)
        changes: list[Change] = []
        for entry in as_list(items):
            key = self._upsert_object(entry, changes)
            if key is not None:
                self._keys_in_current_list.add(key)
        self._current_page_failure_count = 0
        self._continue_token = as_text(metadata(page).get("continue"))
        if self._continue_token:
            self._backoff.record_response()
            self._next_action = ListRequest(self._page_size, self._continue_token)
            return changes
        return [*changes, *self._finish_list(resource_version_of(page), now)]

    def _finish_list(self, version: str, now: float) -> list[Change]:
        if not version:
            return self.handle_failure(
                ApiFailure(f"listing {self._kind}", None, "the list has no resource version"), now
            )
        self._backoff.record_response()
        deleted = self._delete_unlisted_objects()
        self._resource_version = version
        self._kind_absent_since = None
        self._pagination_failure_count = 0
        self._page_size = self._page_size or limits.PAGE_OBJECTS
        self._must_check_for_etcd_restore = False
        self._request_watch()
        self.is_synced = True
        return [*deleted, InitialListDone(), *self._report_health(self._healthy_status())]

    def _delete_unlisted_objects(self) -> list[Change]:
        deleted = sorted(self._resource_version_by_key.keys() - self._keys_in_current_list)
        for key in deleted:
            del self._resource_version_by_key[key]
        self._keys_in_current_list.clear()
        return [ObjectDeleted(key) for key in deleted]

    # --- outcomes of a watch -------------------------------------------------------------------------------------

    def handle_watch_opened(self, now: float) -> list[Change]:
        """Record that the server accepted the watch."""
        self._watch_opened_at = now
        self._has_received_event = False
        self._backoff.record_response()
        return self._report_health(self._healthy_status())

    def handle_watch_line(self, line: bytes, now: float) -> list[Change]:
        """Process one line of the watch stream, which is one JSON event; return the resulting changes."""
        try:
            event = as_mapping(json.loads(line))
        except ValueError, RecursionError:
            self.skipped_object_count += 1  # the line may have been a change, so relist
            return self._relist_after_backoff(now)
        value = event.get("object")
        match event.get("type"):
            case "ADDED" | "MODIFIED":
                return self._handle_event(value, self._upsert_object)
            case "DELETED":
                return self._handle_event(value, self._delete_object)
            case "BOOKMARK":
                self._advance_resource_version(value)
                return []
            case "ERROR":
                return self.handle_failure(status_to_failure(value, f"watching {self._kind}"), now)
            case _:
                self.skipped_object_count += 1
                return []

    def _handle_event(self, value: object, take: Callable[[object, list[Change]], object]) -> list[Change]:
        changes: list[Change] = []
        take(value, changes)
        self._advance_resource_version(value)
        return changes

    def _advance_resource_version(self, value: object) -> None:
        version = resource_version_of(value)
        if version:
            self._resource_version = version
            self._has_received_event = True
            self._record_watch_success()

    def _upsert_object(self, value: object, changes: list[Change]) -> str | None:
        key = key_of(value)
        version = resource_version_of(value)
        if key is None or not version or not isinstance(value, dict):
            self.skipped_object_count += 1
            return None
        if key not in self._resource_version_by_key and len(self._resource_version_by_key) >= limits.MAX_OBJECTS:
            self.skipped_object_count += 1
            return None
        if self._resource_version_by_key.get(key) != version:
            self._resource_version_by_key[key] = version
            changes.append(ObjectUpserted(key, value))
        return key

    def _delete_object(self, value: object, changes: list[Change]) -> None:
        key = key_of(value)
        if key is None:
            self.skipped_object_count += 1
        elif self._resource_version_by_key.pop(key, None) is not None:
            changes.append(ObjectDeleted(key))

    def handle_watch_closed(self, now: float) -> list[Change]:
        """Record that the server, the network or the client's deadline closed the watch without an error."""
        opened = self._watch_opened_at
        self._watch_opened_at = None
        lasted = 0.0 if opened is None else now - opened
        requested_s = self._next_action.server_timeout_s if isinstance(self._next_action, WatchRequest) else 0
        self._must_check_for_etcd_restore = not self._has_received_event or lasted < requested_s
        is_success = opened is not None and (self._has_received_event or lasted >= limits.STABLE_WATCH_S)
        if is_success:
            self._record_watch_success()
        if lasted < requested_s:
            self._backoff.record_early_watch_close()
        if is_success:
            self._resume_list_or_watch()
        else:
            self._back_off(now)
        return []

    def handle_version_check(self, page: object, now: float) -> list[Change]:
        """Handle the response to a `ResourceVersionCheck` request, which reads the current resource version.

        List again if that version is older than the last version seen. Otherwise resume the watch.
        """
        current = resource_version_of(page)
        if not current:
            return self.handle_failure(
                ApiFailure(f"listing {self._kind}", None, "the list has no resource version"), now
            )
        self._backoff.record_response()
        self._must_check_for_etcd_restore = False
        if _is_older_version(current, self._resource_version):
            self._relist()
            self._next_action = ListRequest(self._page_size, "")
        else:
            self._request_watch()
        return []

    # --- failures ------------------------------------------------------------------------------------------------

    def handle_failure(self, failure: ApiFailure, now: float) -> list[Change]:
        """Record that a request failed, or that a watch reported an error."""
        self._watch_opened_at = None
        self._must_check_for_etcd_restore = True
        status = failure.status
        self._backoff.record_failure(status)
        if status == GONE:
            return self._handle_expired_version(now)
        if status == TOO_LARGE:
            self._handle_oversized_response()
        if status == NOT_FOUND:
            self._relist()
            if self._is_kind_optional and self._is_crd_uninstalled(now):
                return self._handle_missing_resource(now)
        if self._continue_token:
            self._handle_page_failure(status)
        if status in DENIED or status == NOT_FOUND:
            self._wait_until(now + self._backoff.delay_after_auth_failure())
        else:
            floor = min(failure.retry_after_s, limits.MAX_RETRY_AFTER_S)
            self._back_off(now, floor * self._rng.uniform(1.0, 1.25))
        return self._report_health(
            WatchHealth(
                is_healthy=False, message=str(failure), is_forbidden=status == FORBIDDEN, is_denied=status in DENIED
            )
        )

    def _handle_expired_version(self, now: float) -> list[Change]:
        """List again after HTTP 410 (resource version too old): immediately the first time, then with backoff."""
        if self._continue_token:
            self._count_pagination_failure()
        is_first = bool(self._resource_version) and not self._has_version_expired
        self._has_version_expired = True
        self._relist()
        self._has_received_event = False
        if is_first:
            self._next_action = ListRequest(self._page_size, "")
        else:
            self._back_off(now)
        return []

    def _handle_page_failure(self, status: int | None) -> None:
        """Restart the list if the continue token may have become invalid."""
        self._current_page_failure_count += 1
        if status != BAD_REQUEST and self._current_page_failure_count < limits.MAX_PAGE_FAILURES:
            return
        if status is not None and status not in OVERLOADED:  # an unpaginated list would overload the server further
            self._count_pagination_failure()
        self._relist()

    def _count_pagination_failure(self) -> None:
        self._pagination_failure_count += 1
        if self._pagination_failure_count >= limits.MAX_STALE_PAGES:
            self._page_size = 0

    def _handle_oversized_response(self) -> None:
        """List again after an oversized response, with smaller pages unless that response came from the watch cache."""
        before = self._page_size or limits.PAGE_OBJECTS
        was_cached = isinstance(self._next_action, ListRequest) and self._next_action.resource_version == CACHED
        self._relist()
        self._page_size = before if was_cached else max(1, before // 4)

    def _is_crd_uninstalled(self, now: float) -> bool:
        """Return whether an HTTP 404 means that the CRD was uninstalled, rather than that the API server is starting.

        Uninstalling a CRD normally deletes its objects first. So if objects of the kind are still cached, the CRD
        counts as uninstalled only after `DENIED_RETRY_S` of 404 responses. Otherwise a starting API server could make
        policies disappear.
        """
        if self._kind_absent_since is None:
            self._kind_absent_since = now
        return not self._resource_version_by_key or now - self._kind_absent_since >= limits.DENIED_RETRY_S

    def _handle_missing_resource(self, now: float) -> list[Change]:
        deleted = self._delete_unlisted_objects()
        self._wait_until(now + self._backoff.delay_after_missing_resource())
        changes: list[Change] = [*deleted, *([] if self.is_synced and not deleted else [InitialListDone()])]
        self.is_synced = True
        return [
            *changes,
            *self._report_health(
                WatchHealth(
                    is_healthy=True, message=f"{self._kind} are not installed in this cluster", is_kind_absent=True
                )
            ),
        ]

    def _relist_after_backoff(self, now: float) -> list[Change]:
        self._watch_opened_at = None
        self._relist()
        self._back_off(now)
        return []

    def _relist(self) -> None:
        self.relist_count += 1
        self._resource_version = ""
        self._continue_token = ""
        self._current_page_failure_count = 0
        self._keys_in_current_list.clear()

    def _record_watch_success(self) -> None:
        """Record a successful watch."""
        self._backoff.record_success()
        self._has_version_expired = False

    def _back_off(self, now: float, at_least_s: float = 0.0) -> None:
        self._wait_until(now + self._backoff.delay_after_failure(at_least_s))

    def _wait_until(self, until: float) -> None:
        self._next_action = WaitUntil(until)

    def _request_watch(self) -> None:
        timeout = int(self._rng.uniform(*limits.WATCH_S))
        self._next_action = WatchRequest(self._resource_version, timeout, timeout + limits.WATCH_GRACE_S)

    def end_backoff(self) -> None:
        """Resume after the backoff delay."""
        self._resume_list_or_watch()

    def _resume_list_or_watch(self) -> None:
        if not self._resource_version:
            is_first = not self.is_synced and not self.relist_count and not self._continue_token
            self._next_action = ListRequest(self._page_size, self._continue_token, CACHED if is_first else "")
        elif self._must_check_for_etcd_restore:
            self._next_action = ResourceVersionCheck()
        else:
            self._request_watch()

    def _healthy_status(self) -> WatchHealth:
        return WatchHealth(is_healthy=True, message=f"watching {self._kind}")

    def _report_health(self, state: WatchHealth) -> list[Change]:
        if state == self._health:
            return []
        self._health = state
        return [state]


def _is_older_version(version: str, than: str) -> bool:
    """Return whether a resource version is older than `than`. A non-numeric version is older if it differs."""
    if version.isdecimal() and than.isdecimal():
        return int(version) < int(than)
    return version != than
