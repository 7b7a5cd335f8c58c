"""Why a mesh connection failed: a code for logic, and a cause and a remedy for the operator. No I/O."""

from enum import StrEnum
from typing import NamedTuple


class FailureCode(StrEnum):
    """The kinds of failure that the dialler or the diagnosis distinguishes. The values appear in reports."""

    CLONED = "cloned"
    DEAD = "dead"
    """An established connection stopped answering."""
    NO_ROUTE = "no-route"
    OTHER = "other"
    REFUSED = "refused"
    REVOKED = "revoked"
    SELF_CONNECTION = "self-connection"
    TIMEOUT = "timeout"
    UNRESOLVED = "unresolved"


class ConnectionFailure(NamedTuple):
    """The error of a dial, a handshake or an established connection."""

    cause: str
    code: str = FailureCode.OTHER
    remedy: str = ""
    detail: str = ""
    """What the refusing end adds to the cause, such as its nickname."""

    @property
    def cause_with_detail(self) -> str:
        """Return the cause with its detail, for a finding that shows the remedy separately."""
        return self._with_detail(self.cause)

    def __str__(self) -> str:
        return self._with_detail(f"{self.cause}; {self.remedy}" if self.remedy else self.cause)

    def _with_detail(self, text: str) -> str:
        return f"{text} ({self.detail})" if self.detail else text
