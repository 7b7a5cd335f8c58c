"""Encode the messages that sync services or pods to the router, each as a JSON document with a key. No I/O.

    {"changed": [DOCUMENT, ...], "gone": [KEY, ...], "begins": BOOL, "ends": BOOL}

The agent normally sends only the difference to what it sent before. After a restart of either process it sends a full
sync: `begins` marks the first message and `ends` the last, and the router drops every document that was not included.
"""

import json
from collections.abc import Iterator, Mapping
from itertools import batched

from weave.kube import limits

MAX_DELETIONS = 256
"""The limit on deleted keys in one message; each key has up to 127 characters."""
Document = Mapping[str, object]


def build_router_sync_messages(
    desired: Mapping[str, Document], sent: Mapping[str, Document] | None
) -> Iterator[Document]:
    """Yield the messages that update the router from `sent` to `desired`; send a full sync if `sent` is None."""
    is_full = sent is None
    sent = sent or {}
    changed: list[Document] = []
    size = 0
    begins = is_full
    for key, document in desired.items():
        if sent.get(key) == document:
            continue
        length = len(json.dumps(document))
        if changed and size + length > limits.ROUTER_MESSAGE_BYTES:
            yield {"changed": changed, "begins": begins}
            changed = []
            size = 0
            begins = False
        changed.append(document)
        size += length
    deleted = sorted(sent.keys() - desired.keys())
    for batch in batched(deleted, MAX_DELETIONS):
        yield {"gone": list(batch)}
    if changed or is_full:
        yield {"changed": changed, "begins": begins, "ends": is_full}
