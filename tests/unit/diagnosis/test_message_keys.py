"""One response carries both the steps and the probe results of a path."""

from weave.diagnosis.trace.messages import encode_findings, encode_probe_results, encode_steps


def test_steps_and_probe_results_use_different_keys() -> None:
    assert encode_steps([]).keys().isdisjoint(encode_probe_results([]))


def test_no_response_uses_a_key_of_the_rpc_envelope() -> None:
    keys = {*encode_steps([]), *encode_probe_results([]), *encode_findings([])}
    assert keys.isdisjoint({"q", "a", "restart"})
