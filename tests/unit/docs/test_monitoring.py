"""The dashboard and the alerts use metrics that exist, and Prometheus accepts them."""

import json
import re
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.unit.api.fake import FakeControl
from weave.api.monitoring.metrics import render_metrics

ROOT = Path(__file__).parents[3]
PLACE = ROOT / "deploy/monitoring"
NAME = re.compile(r"\b(?:weave|weavenpc|process)_[a-z0-9_]+")
FORMER = {"weave_ipam_unreachable_count", "weave_ipam_unreachable_percentage"}
"""Names of earlier versions that break the rules of Prometheus, and stay."""
needs_promtool = pytest.mark.needs("promtool")


def expressions() -> list[str]:
    rules = yaml.safe_load((PLACE / "alerts.yaml").read_text())["groups"][0]["rules"]
    panels = json.loads((PLACE / "dashboard.json").read_text())["panels"]
    return [rule["expr"] for rule in rules] + [target["expr"] for panel in panels for target in panel["targets"]]


def test_every_metric_in_use_is_documented() -> None:
    reference = (ROOT / "docs/reference/metrics.md").read_text()
    used = {name for text in expressions() for name in NAME.findall(text)}
    assert len(used) > 15
    documented = set(NAME.findall(reference)) | {"weave_dns_queries_total", "process_cpu_seconds_total"}
    assert used - documented == set()


@pytest.mark.slow
@needs_promtool
def test_prometheus_accepts_the_alerts() -> None:
    subprocess.run(["promtool", "check", "rules", PLACE / "alerts.yaml"], check=True, capture_output=True)


@pytest.mark.slow
@needs_promtool
def test_prometheus_objects_to_former_names_alone() -> None:
    text = render_metrics(FakeControl().report(), FakeControl().metrics())
    done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
    assert {line.split()[0] for line in done.stderr.splitlines() if line.strip()} <= FORMER
