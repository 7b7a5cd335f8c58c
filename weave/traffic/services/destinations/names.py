"""List the answers that weave gives containers for the names of a domain name rule. No I/O.

Outside the weave domain, only the operator's names count. Any container can take an alias such as `api.example.com`,
which must not make that container a destination of other containers' rules.
"""

import re
from collections.abc import Collection, Iterable

from weave.dns.labels import Labels, labels_of
from weave.dns.records.record_store import RecordStore
from weave.model.addresses import IPAddress

_UP_TO_LAST_WILDCARD = re.compile(r"^.*[*?][^.]*")


def resolve_patterns(
    store: RecordStore, patterns: Iterable[str], networks: Collection[str]
) -> dict[str, set[IPAddress]]:
    """Return the IPs of the names that the patterns may match, for a client in any of the networks.

    A pattern counts as a name too, because a wildcard record may cover it.
    """
    names, parents = set[Labels](), set[Labels]()
    for pattern in patterns:
        names.add(labels_of(pattern))
        if wildcard := _UP_TO_LAST_WILDCARD.match(pattern):
            parents.add(labels_of(pattern[wildcard.end() :]))
    if parents:
        names.update(name for name in _list_names(store) if any(name[n + 1 :] in parents for n in range(len(name))))
    answers = {name: _resolve(store, name, networks) for name in sorted(names)}
    return {b".".join(name).decode(): addresses for name, addresses in answers.items() if addresses}


def _list_names(store: RecordStore) -> set[Labels]:
    qualified = {labels_of(entry.fqdn) for entry, _ in store.list_resolvable_entries()}
    return {*store.own_names.added, *store.own_names.sites, *qualified}


def _resolve(store: RecordStore, name: Labels, networks: Collection[str]) -> set[IPAddress]:
    if name[-len(store.apex) :] == store.apex:
        return {match.address for network in networks for match in store.resolve_in_networks(name, [network])}
    return {address for network in networks for address in store.resolve_own_name(name, [network]) or ()}
