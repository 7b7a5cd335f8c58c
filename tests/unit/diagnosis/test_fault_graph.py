"""For any findings, the fault graph is a forest whose roots are as severe as their symptoms."""

import random
from dataclasses import replace

import pytest

from tests.unit.diagnosis.hosts import host_of
from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding
from weave.api.diagnosis.severity import is_broken
from weave.diagnosis.judge.causes import merge_host_findings
from weave.diagnosis.judge.fault_table import list_symptoms
from weave.diagnosis.render.display import TIMEOUTS

TYPES = codes.finding_types_by_code()
CODES = sorted({*list_symptoms(), *filter(list_symptoms, TYPES), *(kind.code for kind in TIMEOUTS)})
HOSTS = ("h1", "h2", "h3")


def random_finding(rng: random.Random, number: int) -> Finding:
    kind = TYPES[rng.choice(CODES)]
    host, other = rng.sample(HOSTS, 2)
    finding = Finding(kind.code, kind.category, f"finding {number}", kind.remedy and "a fix", host=host_of(host))
    if kind.category in ("link", "mesh"):
        return replace(finding, other_host=host_of(other))
    return replace(finding, container=rng.choice([None, ContainerRef(f"db of {host}", "db")]))


@pytest.mark.parametrize("seed", range(100))
def test_each_symptom_has_one_listed_root_and_no_timeout_is_a_symptom(seed: int) -> None:
    rng = random.Random(seed)
    observed = [random_finding(rng, number) for number in range(30)]
    findings = merge_host_findings(observed)
    roots = {finding.fault: finding for finding in findings if not finding.explained_by}
    for symptom in (finding for finding in findings if finding.explained_by):
        assert roots[symptom.fault].code == symptom.explained_by
        assert is_broken(roots[symptom.fault]) or not is_broken(symptom)
    assert any(row.has_code(*TIMEOUTS) for row in roots.values()) == any(row.has_code(*TIMEOUTS) for row in observed)
