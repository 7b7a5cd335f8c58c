"""Reports and support bundles show a label's value only if weave or a selector uses the label."""

import json

from weave.controllers.report_rows import EndpointRowCache
from weave.diagnosis.bundles import REPORT_FILE, hide_labels_in_files
from weave.model.names import PeerName
from weave.net.model import Endpoint

PEER = PeerName("02:00:00:00:00:01")
USED = {"app": "sonarr", "weave.allow": "web", "com.docker.compose.project": "media", "team": "a"}
ENDPOINT = Endpoint(
    "02:00:00:00:01:01", (), "c0ffee", "eth0", PEER, labels=USED | {"homepage.widget.key": "0123secret"}
)


def test_a_report_hides_a_value_until_a_selector_names_its_key() -> None:
    cache = EndpointRowCache(PEER)
    rows = cache.rows([ENDPOINT], (), {})
    reported = cache.with_hidden_labels(rows, frozenset({"team"}))
    assert reported[0]["Labels"] == USED | {"homepage.widget.key": "***"}
    assert cache.with_hidden_labels(rows, frozenset({"team"})) is reported, "the web UI compares by identity"
    assert cache.with_hidden_labels(rows, frozenset())[0]["Labels"]["team"] == "***"
    assert rows[0]["Labels"] == ENDPOINT.labels, "weave-npc gets all values"


def test_a_support_bundle_hides_the_values_that_an_older_router_reports() -> None:
    report = json.dumps({"Endpoints": EndpointRowCache(PEER).rows([ENDPOINT], (), {})})
    for text in (report, report[:-1]):
        assert "0123secret" not in str(hide_labels_in_files({REPORT_FILE: text}, ()))
    assert "sonarr" in hide_labels_in_files({REPORT_FILE: report}, ())[REPORT_FILE]
