"""Parse a Corefile as CoreDNS does: server blocks, their zones and their directives.

The grammar is Caddy's: tokens separated by white space, quoted strings, `#` comments at the start of a token, and
braces as separate tokens. Each block keeps its offsets, so that it can be edited without changing the rest.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from weave.errors import RemoteError

_TOKEN = re.compile(
    r"""(?P<comment>\#[^\n]*) | (?P<quoted>"(?:\\.|[^"\\])*") | (?P<word>\S+)""", re.VERBOSE | re.DOTALL
)


class BadCorefile(RemoteError):  # noqa: N818 - the name describes the input
    """A Corefile is invalid, or has a layout that weave cannot edit."""


@dataclass(frozen=True, slots=True)
class CorefileToken:
    """One token, with its offsets and line number."""

    text: str
    start_offset: int
    end_offset: int
    line: int


@dataclass(frozen=True, slots=True)
class Directive:
    """A plugin directive, with the option lines inside its braces."""

    tokens: tuple[str, ...]
    options: tuple[tuple[str, ...], ...] = ()


@dataclass(frozen=True, slots=True)
class ServerBlock:
    """One top-level block of a Corefile: a server block, or a reusable snippet such as `(name) { ... }`."""

    zone_keys: tuple[str, ...]
    directives: tuple[Directive, ...]
    start_offset: int
    end_offset: int


def parse_server_blocks(text: str) -> list[ServerBlock]:
    """Return the server blocks of a Corefile; raise `BadCorefile` if it is invalid."""
    tokens = list(_tokenize(text))
    blocks = []
    index = 0
    while index < len(tokens):
        if tokens[index].text == "import":
            index = _end_of_line(tokens, index)
            continue
        opening = _find_opening_brace(tokens, index)
        closing = _find_closing_brace(tokens, opening)
        keys = tuple(key for token in tokens[index:opening] for key in token.text.split(",") if key)
        if not keys:
            raise BadCorefile(f"line {tokens[index].line} has a server block without a zone")
        directives = tuple(_parse_directives(tokens[opening + 1 : closing]))
        blocks.append(ServerBlock(keys, directives, tokens[index].start_offset, tokens[closing].end_offset))
        index = closing + 1
    return blocks


def imported_files(text: str) -> list[str]:
    """Return the files that a Corefile imports outside its server blocks."""
    blocks = parse_server_blocks(text)
    outside = [
        token
        for token in _tokenize(text)
        if not any(block.start_offset <= token.start_offset < block.end_offset for block in blocks)
    ]
    return [token.text for token in outside if token.text != "import"]


def _tokenize(text: str) -> Iterator[CorefileToken]:
    line = 1
    counted = 0
    for match in _TOKEN.finditer(text):
        line += text.count("\n", counted, match.start())
        counted = match.start()
        if match.lastgroup != "comment":
            yield CorefileToken(match.group(), match.start(), match.end(), line)


def _end_of_line(tokens: Sequence[CorefileToken], index: int) -> int:
    end = index + 1
    while end < len(tokens) and tokens[end].line == tokens[index].line:
        end += 1
    return end


def _find_opening_brace(tokens: Sequence[CorefileToken], index: int) -> int:
    """Return the token index of the opening brace of the server block that starts at token `index`."""
    for here in range(index, len(tokens)):
        if tokens[here].text == "{":
            return here
        ends_line = here + 1 == len(tokens) or tokens[here + 1].line != tokens[here].line
        if ends_line and not tokens[here].text.endswith(","):
            break
    raise BadCorefile(f"the server block in line {tokens[index].line} has no braces")


def _find_closing_brace(tokens: Sequence[CorefileToken], opening: int) -> int:
    depth = 0
    for here in range(opening, len(tokens)):
        depth += (tokens[here].text == "{") - (tokens[here].text == "}")
        if not depth:
            return here
    raise BadCorefile(f"the opening brace in line {tokens[opening].line} is never closed")


def _parse_directives(tokens: Sequence[CorefileToken]) -> Iterator[Directive]:
    index = 0
    while index < len(tokens):
        end = _end_of_line(tokens, index)
        if tokens[end - 1].text != "{" or end - index == 1:
            yield Directive(tuple(token.text for token in tokens[index:end]))
            index = end
            continue
        closing = _find_closing_brace(tokens, end - 1)
        yield Directive(
            tuple(token.text for token in tokens[index : end - 1]), tuple(_split_lines(tokens[end:closing]))
        )
        index = closing + 1


def _split_lines(tokens: Sequence[CorefileToken]) -> Iterator[tuple[str, ...]]:
    index = 0
    while index < len(tokens):
        end = _end_of_line(tokens, index)
        yield tuple(token.text for token in tokens[index:end])
        index = end
