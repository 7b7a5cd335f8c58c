"""One cluster of a flavour for all scenarios of it, with the project's own image and manifests; a table at the end.

A module of another flavour than the usual one says so: `pytestmark = flavoured(DUAL_STACK)`. One cluster runs at a
time.
"""

import os
import subprocess
from collections.abc import Generator, Iterator
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path

import pytest

from tests.kubernetes import releases
from tests.kubernetes.capture import Capture, capturing
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.flavour import CHART, DEPLOY, Flavour
from tests.kubernetes.helm_client import RELEASE, helm
from tests.kubernetes.workload import Workload
from tests.programs import MACHINE_PATH, PROJECT
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for
from tests.testbed.kubernetes.config import WORK
from tests.testbed.kubernetes.install import install

IMAGE_DEADLINE_S = 900
CHECK_DEADLINE_S = 60.0
"""The time for a cluster to converge after a scenario: pods may still be terminating, and routers reconnecting."""
LOG_SHOWN_LINES = 25
CONTROL_PLANE = ("etcd", "kube-apiserver")
LAST_MODULE = "test_load_balancers.py"
"""It leaves the routers with a BGP peer that is gone, which saves a restart of all routers."""


@pytest.fixture(scope="session")
def image() -> Path:
    """Build the image of a node by the project's own script."""
    archive = WORK / "weave-image.tar"
    WORK.mkdir(mode=0o700, parents=True, exist_ok=True)
    subprocess.run(
        [str(PROJECT / "deploy" / "image.sh"), str(archive)],
        check=True,
        timeout=IMAGE_DEADLINE_S,
        env={**os.environ, "PATH": MACHINE_PATH},
    )  # the script installs its own programs
    return archive


@pytest.fixture(scope="session")
def flavour(request: pytest.FixtureRequest) -> Flavour:
    """Say which cluster is wanted."""
    wanted: Flavour = getattr(request, "param", CHART)
    return wanted


@pytest.fixture(scope="session")
def bare(image: Path, flavour: Flavour) -> Iterator[Cluster]:
    """Give a cluster without a network; it is removed at the end."""
    if flavour.lacks():
        pytest.skip(flavour.lacks())
    bed = Cluster(flavour.config)
    bed.down()
    install(flavour.config)
    try:
        bed.up()
        bed.load_image(image)
        if flavour.release:
            bed.load_image(releases.image(flavour.release))
        yield bed
    finally:
        bed.down()


@pytest.fixture(scope="session")
def captured(bare: Cluster, flavour: Flavour, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Capture | None]:
    """Record what nodes say to each other, from before there is a network, where the flavour asks for it."""
    place: Path = tmp_path_factory.mktemp("captured")
    with capturing(bare, place) if flavour.is_captured else nullcontext() as capture:
        yield capture


@pytest.fixture(scope="session")
def cluster(bare: Cluster, flavour: Flavour, captured: Capture | None) -> Cluster:
    """Provide a cluster networked by weave: the chart or the manifest is installed, and every node becomes Ready.

    What is `captured` is captured from before that.
    """
    if flavour.chart_values:
        helm(bare, "install", RELEASE, str(DEPLOY / "helm" / "weave"), "--set", ",".join(flavour.chart_values))
    else:
        bare.apply(flavour.manifest())
    ready(bare)
    return bare


def ready(bed: Cluster, deadline_s: float = 300.0) -> None:
    """Wait until every node and every weave pod is Ready."""
    wait_for(
        lambda: bed.objects("nodes"),
        lambda nodes: all(map(node_is_ready, nodes)),
        "not all nodes are Ready",
        deadline_s,
    )
    bed.kubectl(
        "-n",
        "kube-system",
        "rollout",
        "status",
        "daemonset/weave-net",
        f"--timeout={deadline_s:g}s",
        deadline_s=deadline_s + 10,
    )


def node_is_ready(node: dict[str, object]) -> bool:
    conditions = {item["type"]: item["status"] for item in node["status"]["conditions"]}  # type: ignore[index]
    return conditions.get("Ready") == "True" and conditions.get("NetworkUnavailable", "False") == "False"


@pytest.fixture(scope="session")
def workload(cluster: Cluster) -> Workload:
    """Give pods on every node that serve and ask."""
    made = Workload(cluster)
    made.up()
    return made


@pytest.fixture(autouse=True)
def final_check(request: pytest.FixtureRequest, flavour: Flavour) -> Iterator[None]:
    """Run plain `weave check` after each scenario that has passed, unless it is `read_only`. Wait for status 0."""
    clusters = [request.getfixturevalue("cluster")] if "cluster" in request.fixturenames else []
    if "sites" in request.fixturenames:
        clusters += [site.cluster for site in request.getfixturevalue("sites").both]
    failures = request.session.testsfailed
    yield
    markers = {marker.name for marker in request.node.iter_markers()}
    if request.session.testsfailed > failures or markers & {"ends_broken", "read_only"}:
        return
    for bed in clusters:
        wait_for(partial(_run_check, bed, flavour), lambda _: True, "`weave check` does not pass", CHECK_DEADLINE_S)


def _run_check(bed: Cluster, flavour: Flavour) -> None:
    """Raise `KubernetesError` if `weave check` fails. Do nothing if weave is uninstalled or an earlier release runs."""
    for daemonset in bed.objects("daemonsets", "-n", "kube-system", "--field-selector=metadata.name=weave-net"):
        if daemonset["spec"]["template"]["spec"]["containers"][0]["image"].rpartition(":")[2] != flavour.release:
            command = ("sh", "-c", "weave check >&2")  # the error has only the standard error of kubectl
            bed.inside(
                "ds/weave-net", *command, container="weave", namespace="kube-system", deadline_s=CHECK_DEADLINE_S
            )


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Have all scenarios of one cluster follow each other."""
    items.sort(key=lambda item: (_flavour_of(item), item.path.name == LAST_MODULE))


def _flavour_of(item: pytest.Item) -> str:
    wanted = (
        item.callspec.params.get("flavour") if isinstance(item, pytest.Function) and hasattr(item, "callspec") else None
    )
    return wanted.name if isinstance(wanted, Flavour) else ""


# -- the table ----------------------------------------------------------------------------------------------------


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print one line for each scenario."""
    rows = []
    for outcome in ("passed", "failed", "error", "skipped"):
        for report in terminalreporter.stats.get(outcome, ()):
            if isinstance(report, pytest.TestReport) and (report.when == "call" or outcome != "passed"):
                name = report.nodeid.rpartition("::")[2].removeprefix("test_").replace("_", " ")
                rows.append((report.nodeid, name, outcome, report.duration))
    if not rows:
        return
    terminalreporter.section("Kubernetes scenarios")
    width = max(len(name) for _, name, _, _ in rows)
    for _, name, outcome, duration in sorted(rows):
        terminalreporter.write_line(f"{name:<{width}}  {outcome:<7}  {duration:6.1f} s")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Show beside a failure what our pods had to say."""
    report = yield
    bed = getattr(item, "funcargs", {}).get("cluster")
    if report.failed and report.when != "teardown" and isinstance(bed, Cluster):  # it may be gone by then
        report.sections.append(("our pods", _pod_logs(bed)))
    return report


def _pod_logs(bed: Cluster) -> str:
    try:
        return "\n".join(_logs(bed))
    except KubernetesError as exc:
        return f"{exc}\n" + "\n".join(f"--- {name}\n{bed.log(name, LOG_SHOWN_LINES)}" for name in CONTROL_PLANE)


def _logs(bed: Cluster) -> Iterator[str]:
    yield bed.kubectl("get", "pods", "-A", "-o", "wide")
    for node in bed.nodes:
        with suppress(KubernetesError):  # a scenario may have crashed the node
            yield f"--- {node} processes\n" + bed.on(node, "ps", "-eo", "pid,ppid,stat,etimes,args", "--width=160")
    for pod in bed.objects("pods", "-n", "kube-system", "-l", "name=weave-net"):
        for container in pod["spec"]["containers"]:
            name = pod["metadata"]["name"]
            yield f"--- {pod['spec'].get('nodeName')} {container['name']}\n" + bed.kubectl(
                "-n", "kube-system", "logs", name, "-c", container["name"], f"--tail={LOG_SHOWN_LINES}"
            )
