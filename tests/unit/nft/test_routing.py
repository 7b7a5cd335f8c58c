"""The routing tables, rule priorities and queues of all features are distinct."""

from itertools import permutations

from weave.nft.routing import RESERVATIONS


def test_no_two_features_share_a_number() -> None:
    for lower, higher in permutations(RESERVATIONS, 2):
        if (lower.kind, lower.namespace) == (higher.kind, higher.namespace) and lower.first <= higher.first:
            assert lower.count is not None, (lower, higher)
            assert lower.first + lower.count <= higher.first, (lower, higher)
