"""The stages partition the base chains."""

from scripts.packet_stages import STAGES, stage_of
from weave.nft.hooks import BASE_CHAINS


def test_each_chain_has_one_stage_and_each_stage_has_a_chain() -> None:
    assert {stage_of(hook, chain) for hook, chains in BASE_CHAINS.items() for chain in chains} == set(STAGES)


def test_stages_are_listed_in_the_order_of_each_hook() -> None:
    for hook in BASE_CHAINS:
        priorities = [priority for stage in STAGES if hook in stage.hooks for priority in stage.priorities]
        assert priorities == sorted(set(priorities)), hook
