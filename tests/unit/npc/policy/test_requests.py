"""HTTP requests in policies: paths as servers resolve them, and patterns that every program reads alike."""

import posixpath
import random
import re
from urllib.parse import unquote

import pytest

from weave.npc.http.config import PLAIN
from weave.npc.policy.model import RequestPattern
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.policy.requests import (
    NOT_HTTP,
    PLACEHOLDER,
    HttpRequest,
    exclude_chars_from_regex,
    expanded_regex_length,
    matches_request,
    normalise_path,
    parse_regex,
)

PIECES = (
    "/",
    "//",
    ".",
    "..",
    "%2e",
    "%2E%2e",
    "%2f",
    "%5C",
    "\\",
    "%00",
    "%0a",
    ";",
    "%3b",
    "a",
    "admin",
    "api",
    "%61dmin",
    "%252e",
    "%",
    "?",
    "é",
    "x=1",
    "%41",
    "+",
    "~",
)


def as_nginx(path: str) -> str:
    """Decode once, merge slashes, resolve dots; a backslash is a letter."""
    plain = re.sub("/+", "/", unquote(path.partition("?")[0], "latin-1"))
    found: list[str] = []
    for part in plain.split("/")[1:]:
        if part == "..":
            del found[-1:]
        elif part != ".":
            found.append(part)
    return "/" + "/".join(found)


def as_go(path: str) -> str:
    """Return what the pattern matching of Go's ServeMux sees: the decoded path, cleaned."""
    return posixpath.normpath("/" + unquote(path.partition("?")[0], "latin-1").lstrip("/"))


def as_node(path: str) -> str:
    """Return what WHATWG's URL parser makes of it: dots are resolved before decoding, a backslash is a slash."""
    found: list[str] = []
    for part in path.partition("?")[0].replace("\\", "/").split("/")[1:]:
        plain = re.sub("%2e", ".", part, flags=re.IGNORECASE)
        if plain == "..":
            del found[-1:]
        elif plain != ".":
            found.append(part)
    return re.sub("/+", "/", "/" + unquote("/".join(found), "latin-1"))


@pytest.mark.slow
def test_servers_see_the_path_that_the_policy_matched() -> None:
    rng = random.Random(7)
    evaluated = 0
    for _ in range(30_000):
        path = "/" + "".join(rng.choices(PIECES, k=rng.randint(0, 7)))
        resolved = normalise_path(path)
        if resolved is None or PLACEHOLDER in resolved:
            continue
        resolved = resolved.partition("?")[0]
        evaluated += 1
        for server in (as_nginx, as_go, as_node):
            assert server(path).rstrip("/") == resolved.rstrip("/"), (server.__name__, path)
    assert evaluated > 1000


@pytest.mark.slow
def test_the_proxy_looks_up_paths_as_they_are_only_if_they_need_no_resolution() -> None:
    rng = random.Random(8)
    plain = 0
    for _ in range(30_000):
        path = "/" + "".join(rng.choices(PIECES, k=rng.randint(0, 7)))
        if re.search(PLAIN, f"0g1 ,1g1, GET a.example {path}\r\n", re.ASCII):
            plain += 1
            assert normalise_path(path) == path
    assert plain > 1000


@pytest.mark.parametrize(
    "path",
    [
        "/a%5cb",
        "/a\\b",
        "/a%00",
        "/a%0ab",
        "/a%7f",
        "/a%zz",
        "/a%",
        "/é",
        "/a b",
        "/public/..;/admin",
        "/public/%2e%2e;x/admin",
        "/public/..%3b/admin",
        "/admin/../public",
        "/public/a%2F..%2F..%2Fadmin",
        "//public/admin",
        "/a#/b",
        "*",
    ],
)
def test_a_path_that_servers_read_differently_matches_only_rules_for_all_paths(path: str) -> None:
    assert normalise_path(path) is None
    assert matches_request(RequestPattern(), HttpRequest("GET", path))
    assert not matches_request(RequestPattern(path="/.+"), HttpRequest("GET", path))


@pytest.mark.parametrize(
    ("pattern", "request_", "matches"),
    [
        (RequestPattern(), HttpRequest("GET", "/"), True),
        (RequestPattern(), NOT_HTTP, False),
        (RequestPattern("GET", "/public"), HttpRequest("GET", "/public?a=1"), False),
        (RequestPattern(path=r"/a\?do=view"), HttpRequest("GET", "/./%61?do=view"), True),
        (RequestPattern(path=r"/a\?do=view"), HttpRequest("GET", "/a?do=delete"), False),
        (RequestPattern(path=r"/a\?do=view"), HttpRequest("GET", "/a%3Fdo=view"), False),
        (RequestPattern(path=parse_regex("^$", "path")), HttpRequest("GET", "/"), False),
        (RequestPattern(parse_regex("^", "method")), HttpRequest("GET", "/"), False),
        (RequestPattern(path="/a/.+/c"), HttpRequest("GET", "/a/x%2Fy/c"), True),
        (RequestPattern(path="/a/[^/]+/c"), HttpRequest("GET", "/a/x%2Fy/c"), False),
        (RequestPattern(path="/a/c"), HttpRequest("GET", "/a%2Fc"), False),
        (RequestPattern("GET", "/public"), HttpRequest("GET", "/public/a"), False),
        (RequestPattern("GET", "/public/.*"), HttpRequest("GET", "/public/../admin"), False),
        (RequestPattern("GET", "/public/.*"), HttpRequest("GET", "/public/%2e%2E/admin"), False),
        (RequestPattern("GET|HEAD"), HttpRequest("POST", "/"), False),
        (RequestPattern(host=r"api\.example"), HttpRequest("GET", "/", "API.example:8080"), True),
        (RequestPattern(host=r"api\.example"), HttpRequest("GET", "/", "api-example"), False),
        (RequestPattern(headers=(("x-team", "blue"),)), HttpRequest("GET", "/", "", {"x-team": "blue"}), True),
        (RequestPattern(headers=(("x-team", "blue"),)), HttpRequest("GET", "/", "", {"x-team": "blues"}), False),
        (RequestPattern(headers=(("x-team", None),)), HttpRequest("GET", "/"), False),
    ],
)
def test_a_pattern_matches_whole_parts(pattern: RequestPattern, request_: HttpRequest, matches: bool) -> None:
    assert matches_request(pattern, request_) is matches


@pytest.mark.parametrize(
    "pattern",
    [
        "(?=a)",
        "(?i)a",
        "a\\b",
        "a*+",
        "a*?",
        "[[:alpha:]]",
        "[a--b]",
        "\\1",
        "(a",
        "*",
        "a b",
        "é",
        "[é]",
        "a$b",
        "[z-a]",
        "a{1001}",
        "\\/\\",
        "\n",
        "[:a:]",
        "[.a.]",
    ],
)
def test_a_pattern_that_programs_read_differently_is_refused(pattern: str) -> None:
    with pytest.raises(ManifestError, match="spec"):
        parse_regex(pattern, "spec")


@pytest.mark.parametrize(
    ("pattern", "inside", "outside"),
    [
        ("/a/.*", "/a/b", "/a/b c"),
        ("[^/]+", "ab", "a b"),
        (r"\.+", "..", ". "),
        (r"a[.]", "a.", "a "),
        ("[^-/]+", "a.b", "a b"),
    ],
)
def test_a_confined_pattern_ends_with_its_field(pattern: str, inside: str, outside: str) -> None:
    assert re.fullmatch(exclude_chars_from_regex(parse_regex(pattern, "spec"), " "), inside)
    assert not re.fullmatch(exclude_chars_from_regex(pattern, " "), outside)


@pytest.mark.parametrize(
    ("pattern", "length"),
    [("a{999}", 6), ("(ab){3}", 12), ("(ab){3,}", 12), ("((a){1,10}){10}", 320), (r"\){9}", 5), (r"([(\]]){2}", 14)],
)
def test_repeated_groups_count_as_often_as_they_may_occur(pattern: str, length: int) -> None:
    assert expanded_regex_length(pattern) == length


def test_a_pattern_that_is_too_large_for_the_proxy_is_refused() -> None:
    with pytest.raises(ManifestError, match="counted repetitions"):
        parse_regex("(/[a-z]+[0-9]){1,999}", "path")
    with pytest.raises(ManifestError, match="100 groups"):
        parse_regex("(" * 499 + "a" + ")" * 499, "path")
