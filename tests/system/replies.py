"""What a client gets from one connection. No I/O."""

from dataclasses import dataclass

from tests.system.model import Outcome

ERRORS = {"timeout": "a timeout", "reset": Outcome.RESET.value, "HTTP 403": Outcome.FORBIDDEN.value}


@dataclass(frozen=True, slots=True)
class Reply:
    """The server that answered and the source that the server saw, or the client's error."""

    server: str = ""
    source: str = ""
    error: str = ""
