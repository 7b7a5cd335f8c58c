"""Write the log to standard error: one event per line, as `key=value` or as JSON.

A line is written as `log.info("connection up", extra=fields(peer=..., address=...))`; the message says what happened,
the fields identify the peer or container. `RateLimit` logs the first few repeats of an event and counts the rest. Lines
for systemd's journal begin with their priority, so that `journalctl -p warning` finds them (sd-daemon(3)).
"""

import json
import logging
import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TextIO

_FIELDS = "weave_fields"
_PRIORITIES = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6))
_LOWEST_PRIORITY = 7


def fields(**values: object) -> dict[str, Mapping[str, object]]:
    """Return the `extra` argument that adds these structured fields to a log record."""
    return {_FIELDS: values}


class TextFormatter(logging.Formatter):
    """Formats a log record as one line: time, level, component, message and key=value fields, quoted if necessary."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record as one line."""
        return f"{self.formatTime(record)} {record.levelname:<7} {self.format_without_prefix(record)}"

    def format_without_prefix(self, record: logging.LogRecord) -> str:
        """Format a log record without its time and level."""
        values: Mapping[str, object] = getattr(record, _FIELDS, {})
        pairs = "".join(f" {key}={_quote_if_needed(value)}" for key, value in values.items())
        line = f"{record.name}: {record.getMessage()}{pairs}"
        return line + ("\n" + self.formatException(record.exc_info) if record.exc_info else "")


class JsonFormatter(logging.Formatter):
    """Formats each log record as one line of JSON."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record as one line."""
        values: Mapping[str, object] = getattr(record, _FIELDS, {})
        event = {
            "time": self.formatTime(record),
            "level": record.levelname.lower(),
            "part": record.name,
            "event": record.getMessage(),
            **{key: str(value) for key, value in values.items()},
        }
        if record.exc_info:
            event["traceback"] = self.formatException(record.exc_info)
        return json.dumps(event)


class JournalFormatter(logging.Formatter):
    """Formats log records for the systemd journal, which adds the timestamps."""

    def __init__(self, layout: logging.Formatter) -> None:
        """Wrap the formatter `layout`."""
        super().__init__()
        self._formatter = layout

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record for the journal."""
        layout = self._formatter
        text = layout.format_without_prefix(record) if isinstance(layout, TextFormatter) else layout.format(record)
        return add_syslog_priority(text, record.levelno)


def add_syslog_priority(text: str, level: int) -> str:
    """Prefix each line with its syslog priority, because the journal stores each line as a separate entry."""
    priority = next((priority for least, priority in _PRIORITIES if level >= least), _LOWEST_PRIORITY)
    return "\n".join(f"<{priority}>{line}" for line in text.splitlines())


def is_journal(stream: TextIO) -> bool:
    """Return whether the service manager connected this stream to the journal (systemd.exec(5), $JOURNAL_STREAM)."""
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError:  # closed, or no file at all
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def _quote_if_needed(value: object) -> str:
    text = str(value)
    return json.dumps(text) if not text or not text.isprintable() or any(c in ' "=' for c in text) else text


def configure(level: str, layout: str) -> None:
    """Write log records of `level` and above to standard error, in the given format (text or json)."""
    handler = logging.StreamHandler(sys.stderr)
    formatter = JsonFormatter() if layout == "json" else TextFormatter()
    handler.setFormatter(JournalFormatter(formatter) if is_journal(sys.stderr) else formatter)
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
    # No formatter prints the caller, the thread or the process: see "Optimization" in Python's Logging HOWTO.
    logging._srcfile = None
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False
    logging.getLogger("httpcore2").setLevel(logging.WARNING)


@dataclass(slots=True)
class RateLimit:
    """Limits log events of one kind to `burst` per `interval_s`, and counts the suppressed events."""

    burst: int = 5
    interval_s: float = 10.0
    max_event_kinds: int = 1024
    """The maximum number of tracked event kinds (remote input can create kinds). Further kinds share one limit."""
    _windows_by_kind: dict[str, tuple[float, int]] = field(default_factory=dict)

    def admit_log_event(self, kind: str, now: float) -> int | None:
        """Count a log event against the rate limit of its kind; return None if the event must be suppressed.

        Otherwise return how many events of this kind were suppressed since the last one that was logged.
        """
        if kind not in self._windows_by_kind and len(self._windows_by_kind) >= self.max_event_kinds:
            self._windows_by_kind = {
                known: window for known, window in self._windows_by_kind.items() if now - window[0] < self.interval_s
            }
            kind = kind if len(self._windows_by_kind) < self.max_event_kinds else ""
        started, count = self._windows_by_kind.get(kind, (now, 0))
        if now - started >= self.interval_s:
            self._windows_by_kind[kind] = (now, 1)
            return max(0, count - self.burst)
        self._windows_by_kind[kind] = (started, count + 1)
        return 0 if count < self.burst else None
