"""The policy labels survive the limits of label values."""

from hypothesis import given, settings
from hypothesis import strategies as st

from weave.model.containers.labels import check_labels
from weave.model.containers.policy_labels import (
    ALLOW_LABEL,
    EGRESS_LABEL,
    MAX_TEXT_BYTES,
    UNDECODABLE,
    decode_policy_labels,
    encode_policy_labels,
    has_policy_labels,
    override_labels,
    read_policy_labels,
)

LONG = "web:80, " * 100


@settings(max_examples=50)
@given(st.text(max_size=MAX_TEXT_BYTES // 4), st.sampled_from(["", "db", LONG]))
def test_any_text_is_carried_in_valid_labels(allow: str, egress: str) -> None:
    texts = {ALLOW_LABEL: allow, EGRESS_LABEL: egress}
    encoded = check_labels(encode_policy_labels(texts))
    assert has_policy_labels(encoded)
    assert read_policy_labels(encoded) == texts
    assert encode_policy_labels(encoded) == encoded


def test_chunks_of_an_image_do_not_extend_the_label() -> None:
    image = encode_policy_labels({ALLOW_LABEL: LONG})
    assert read_policy_labels(encode_policy_labels({**image, ALLOW_LABEL: "db:1"})) == {ALLOW_LABEL: "db:1"}


def test_a_new_label_replaces_all_chunks_of_the_old_one() -> None:
    old = encode_policy_labels({ALLOW_LABEL: LONG, EGRESS_LABEL: "db"})
    new = encode_policy_labels({ALLOW_LABEL: "db:1"})
    assert override_labels(old, new) == {**new, EGRESS_LABEL: "db"}


def test_a_damaged_chunk_is_still_a_policy_label() -> None:
    assert read_policy_labels({"weave.local/allow.0": "xyz"}) == {ALLOW_LABEL: UNDECODABLE}
    assert not has_policy_labels({"app": "db"})


def test_a_policy_label_is_displayed_as_one_printable_line() -> None:
    encoded = encode_policy_labels({"app": "db", "weave.allow": "web:6379,\n  backup\x1b"})
    assert decode_policy_labels(encoded) == {"app": "db", "weave.allow": "web:6379, backup\N{REPLACEMENT CHARACTER}"}
