"""Validate the peer addresses on a command line. No I/O, because `weave provision` also runs on macOS."""

from collections.abc import Sequence

from weave.config.options import DEFAULT_CONTROL_PORT
from weave.errors import LocalError
from weave.mesh.dialing.dial_address import normalize_address
from weave.mesh.keys.invitations import find_token


def validate_peer_arguments(peers: Sequence[str], invite: str = "weave invite") -> None:
    """Raise `LocalError` if a peer argument is an invitation token, or is not a valid address.

    Tokens must stay out of the shell history.
    """
    for peer in peers:
        if find_token(peer) is not None:
            raise LocalError(
                "a token on the command line is visible to other users in the process list and the shell "
                f"history: run `{invite}` again, and enter the new token at the prompt"
            )
        normalize_address(peer, DEFAULT_CONTROL_PORT)
