from bench.interfaces.catalog import INTERFACES
from bench.interfaces.gaps import Case, compare, summarize
from bench.interfaces.network import Sample
from bench.interfaces.workloads import generate_workloads

BY_NAME = {interface.name.replace("`", ""): interface for interface in INTERFACES}


def case(name, size, *, is_broken=False):
    return Case(BY_NAME[name], size, is_broken)


def test_a_seed_gives_the_same_workloads_and_a_larger_network_extends_them():
    assert generate_workloads(7, 400)[:20] == generate_workloads(7, 40) != generate_workloads(8, 40)


def test_400_containers_have_100_policies_and_50_services():
    workloads = generate_workloads(1, 400)
    assert len({workload.name for workload in workloads}) == 200
    assert sum(bool(workload.client) for workload in workloads) == 100
    assert sum(workload.has_service for workload in workloads) == 50


def test_the_worst_gap_comes_first_and_a_broken_check_is_compared_with_the_healthy_check():
    status, healthy, broken = case("weave status", 40), case("weave check", 40), case("weave check", 40, is_broken=True)
    current = {status: [Sample(60)], healthy: [Sample(1000)], broken: [Sample(6000)]}
    baseline = {status: [Sample(90)], healthy: [Sample(1000)], broken: [Sample(99_000)]}
    assert [(row.case, row.gap) for row in compare(current, baseline)] == [(broken, 3), (healthy, 2), (status, 1)]


def test_the_start_of_a_command_does_not_hide_the_growth_of_the_daemons():
    current = {case("weave ps", 40): [Sample(1000, 900, 100)], case("weave ps", 400): [Sample(3000, 1000, 2000)]}
    result = summarize("interfaces", current, {}, "none", [])
    assert result.last_line().endswith("growth=20 goal<=10 short")
    assert "400 containers" in result.as_text().splitlines()[1]
