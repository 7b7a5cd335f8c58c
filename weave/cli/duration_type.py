"""The click type of an option that takes a duration."""

import sys

import click

from weave.errors import LocalError
from weave.model.durations import parse_duration


class Duration(click.ParamType[int]):
    """Converts a duration to seconds. An invalid duration is a usage error."""

    name = "duration"

    def __init__(self, *, minimum_s: int = 1, maximum_s: int = sys.maxsize) -> None:
        self._minimum_s = minimum_s
        self._maximum_s = maximum_s

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the seconds of an argument, or of the option's default."""
        try:
            return parse_duration(str(value), "the value", minimum_s=self._minimum_s, maximum_s=self._maximum_s)
        except LocalError as exc:
            self.fail(str(exc), param, ctx)
