"""Suggest the word that a user has mistyped. Daemons import `formatting`, which must not load difflib."""

from collections.abc import Iterable
from difflib import get_close_matches


def suggest_similar_name(argument: str, known: Iterable[str]) -> str:
    """Return `; did you mean ...?` if a mistyped word resembles a known word, otherwise an empty string."""
    close = get_close_matches(argument, list(known), n=1)
    return f"; did you mean `{close[0]}`?" if close else ""
