"""The labels `weave.allow` and `weave.egress`, which hold a container's own network policy. No I/O.

A text such as `web:6379, backup` is not a valid label value, and routers of earlier releases reject an endpoint that
has such a value. So the text is stored as hex digits in the labels `weave.local/allow.0`, `weave.local/allow.1` and so
on. The state file and gossip then carry the policy together with the container's other labels.

Only `weave-npc` interprets the text (`weave.npc.policy.parsing.label_policies`).
"""

from itertools import count, takewhile

from weave.model.containers.labels import MAX_VALUE_CHARACTERS, Labels, is_label_value

ALLOW_LABEL = "weave.allow"
EGRESS_LABEL = "weave.egress"
POLICY_LABELS = (ALLOW_LABEL, EGRESS_LABEL)
DENY_ALL: Labels = dict.fromkeys(POLICY_LABELS, "")
"""The strictest policy labels. They stand in for labels that the runtime has not reported."""
MAX_TEXT_BYTES = 1000
"""At this length, the two labels take half of the space that a container has for labels."""
UNDECODABLE = "\N{REPLACEMENT CHARACTER}"
"""Stands for a damaged encoding. No valid policy has this character."""
_CHUNK_PREFIXES = {ALLOW_LABEL: "weave.local/allow.", EGRESS_LABEL: "weave.local/egress."}
_FIRST_KEYS = frozenset({*POLICY_LABELS, *(f"{prefix}0" for prefix in _CHUNK_PREFIXES.values())})


def has_policy_labels(labels: Labels) -> bool:
    """Return whether a container has a policy label, encoded or not."""
    return not _FIRST_KEYS.isdisjoint(labels)


def encode_policy_labels(labels: Labels) -> dict[str, str]:
    """Return the labels with each policy label as valid label values.

    The encoding replaces any earlier chunks, so an image cannot append to the text that the operator has set. A text
    that is too long is cut one byte after the limit, so that the parser still rejects it.
    """
    encoded = dict(labels)
    for name in POLICY_LABELS:
        if name not in labels:
            continue
        encoded = _remove_policy_label(encoded, name)
        if is_label_value(labels[name]):
            encoded[name] = labels[name]
            continue
        digits = labels[name].encode(errors="replace")[: MAX_TEXT_BYTES + 1].hex()
        for index, start in enumerate(range(0, len(digits), MAX_VALUE_CHARACTERS)):
            encoded[f"{_CHUNK_PREFIXES[name]}{index}"] = digits[start : start + MAX_VALUE_CHARACTERS]
    return encoded


def read_policy_labels(labels: Labels) -> dict[str, str]:
    """Return the text of each policy label that a container has."""
    texts = {}
    for name, prefix in _CHUNK_PREFIXES.items():
        keys = list(takewhile(labels.__contains__, (f"{prefix}{index}" for index in count())))
        if name in labels:
            texts[name] = labels[name]
        elif keys:
            texts[name] = _decode_hex("".join(labels[key] for key in keys))
    return texts


def decode_policy_labels(labels: Labels) -> dict[str, str]:
    """Return the labels for display: each policy label as its text, on one line and without control characters."""
    decoded = dict(labels)
    for name, text in read_policy_labels(labels).items():
        decoded = _remove_policy_label(decoded, name)
        decoded[name] = "".join(char if char.isprintable() else UNDECODABLE for char in " ".join(text.split()))
    return decoded


def override_labels(present: Labels, added: Labels) -> dict[str, str]:
    """Return both sets of labels. An added policy label replaces all chunks of the present one."""
    for name in read_policy_labels(added):
        present = _remove_policy_label(present, name)
    return {**present, **added}


def _remove_policy_label(labels: Labels, name: str) -> dict[str, str]:
    return {key: value for key, value in labels.items() if key != name and not key.startswith(_CHUNK_PREFIXES[name])}


def _decode_hex(digits: str) -> str:
    try:
        return bytes.fromhex(digits).decode(errors="replace")
    except ValueError:
        return UNDECODABLE
