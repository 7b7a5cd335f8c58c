"""The bodies that receivers get."""

import json

import pytest

from weave.api.monitoring.notify import ReceiverFormat
from weave.features.notify.messages import describe_all_clear, encode_body
from weave.features.notify.survey import Outcome
from weave.features.notify.url import parse_url


def encode(*lines: str, receiver_format: ReceiverFormat = ReceiverFormat.JSON) -> str:
    body = encode_body(lines, receiver_format, parse_url("https://chat.example/hooks/a"))
    assert body is not None
    return body.data.decode()


def test_one_json_body_serves_all_receivers() -> None:
    texts = dict.fromkeys(("text", "content", "message", "body"), "first\nsecond")
    assert json.loads(encode("first", "second")) == {**texts, "allowed_mentions": {"parse": []}}


def test_a_label_mentions_no_user_and_hides_no_link() -> None:
    document = json.loads(encode("@all <!channel> & [docs](https://example.com)"))
    assert document["text"] == "@\u200ball &lt;!channel&gt; &amp; [docs]\u200b(https://example.com)"
    assert document["content"] == "@\u200ball <!channel> & [docs]\u200b(https://example.com)"


def test_a_label_cannot_start_a_line() -> None:
    assert encode("db\r\nok again\u2028\x1b[2J", receiver_format=ReceiverFormat.TEXT) == "db  ok again  [2J"


def test_a_long_message_counts_what_it_omits() -> None:
    content = json.loads(encode(*["@é" * 500] * 7))["content"]
    assert len(content.encode()) <= 2000
    assert content.splitlines()[2:] == ["and 5 more changes; run `weave check`"]


@pytest.mark.parametrize(
    ("seconds", "text"), [(-5, "1 minute"), (725, "12 minutes"), (3 * 3600, "3 hours"), (9 * 86_400, "9 days")]
)
def test_an_all_clear_has_the_duration(seconds: int, text: str) -> None:
    assert (
        describe_all_clear("shop-db-1 on home2", Outcome.RECOVERED, seconds)
        == f"ok again after {text}: shop-db-1 on home2"
    )


@pytest.mark.parametrize(("path", "priority"), [("/message?token=a", 8), ("/gotify/message", 8), ("/hooks/a", None)])
def test_only_gotify_gets_a_priority(path: str, priority: int | None) -> None:
    body = encode_body(["down"], ReceiverFormat.JSON, parse_url(f"https://example.com{path}"))
    assert body is not None
    assert json.loads(body.data).get("priority") == priority
