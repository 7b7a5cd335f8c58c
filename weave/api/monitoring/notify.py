"""The types that `weave notify` shares with the router."""

import re
from enum import StrEnum
from typing import NotRequired, TypedDict

MAX_URL_CHARACTERS = 1024
MAX_PAUSE_S = 8 * 86_400
TEST_DEADLINE_S = 40.0
"""Longer than the timeout of a delivery."""
RECEIVER_NAME = re.compile(r"[a-z0-9][a-z0-9_.-]{0,31}")
NO_RECEIVER = "there is no receiver; to add one, run `weave notify add NAME`"


class ReceiverFormat(StrEnum):
    """What a receiver gets. The values appear in JSON and between routers."""

    TEXT = "text"
    JSON = "json"
    HEARTBEAT = "heartbeat"
    """A GET request after each round, and no message."""


class ReceiverReport(TypedDict):
    """One receiver of notifications."""

    Name: str
    Format: str
    Sender: str
    """The nickname of the host that sends to this receiver in the local partition."""
    Failing: list[str]
    """The nicknames of the hosts whose last delivery has failed."""
    IsRateLimited: bool
    Incidents: list[str]
    """The subjects of the incidents for which the receiver has got a message, but no all-clear."""
    URL: NotRequired[str]
    """Present only on request."""


class NotifyReport(TypedDict):
    """The response to `GET /notify`."""

    Receivers: list[ReceiverReport]
    PausedSeconds: int
    """The remaining time of `weave notify pause`."""
