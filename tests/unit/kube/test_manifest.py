"""The manifests: what they ask for is what the programs need, no less and no more."""

from pathlib import Path

import pytest
import yaml

from weave import __version__
from weave.config.options import build_parser
from weave.config.settings import parse_settings
from weave.kube.config import SERVICE_ACCOUNT
from weave.kube.loadbalancers.record import NAME as ADDRESS_RECORD
from weave.kube.names import cleanup
from weave.kube.names.stub_zone import CONFIGURATIONS, CUSTOM, DAEMON_SET_NAME
from weave.kube.node.options import parse_options
from weave.kube.node.record.registry import NAME
from weave.kube.resource import (
    CUSTOM_RESOURCE_DEFINITIONS,
    ENDPOINT_SLICES,
    NETWORK_DEFINITIONS,
    NODES,
    ROLE_BINDINGS,
    ROLES,
    SERVICE_ACCOUNTS,
    SERVICES,
)
from weave.net.sleeve.standalone import build_parser as build_sleeve_parser
from weave.npc.options import parse_options as parse_controller_options
from weave.npc.source.kubernetes import KINDS

DEPLOY = Path(__file__).parents[3] / "deploy"
BASE = DEPLOY / "kubernetes"


@pytest.fixture(scope="module")
def objects():
    documents = yaml.safe_load_all((BASE / "weave.yaml").read_text())
    return {(document["kind"], document["metadata"]["name"]): document for document in documents}


@pytest.fixture(scope="module")
def pod(objects):
    return objects["DaemonSet", "weave-net"]["spec"]["template"]["spec"]


def allowed(rules):
    return {
        (group, resource, verb): tuple(rule.get("resourceNames", ()))
        for rule in rules
        for group in rule["apiGroups"]
        for resource in rule["resources"]
        for verb in rule["verbs"]
    }


def test_image_is_that_of_this_version(pod):
    images = {each["image"] for each in pod["initContainers"] + pod["containers"]}
    assert images == {f"weave.local/weave:{__version__}"}


def test_rights_are_those_that_are_used(objects):
    rights = allowed(objects["ClusterRole", "weave-net"]["rules"])
    followed = {
        (kind.group, kind.plural, verb)
        for kind in (*KINDS, NODES, SERVICES, ENDPOINT_SLICES, NETWORK_DEFINITIONS)
        for verb in ("list", "watch")
    }
    assert rights.keys() == followed | {
        ("", "nodes", "get"),
        ("", "nodes/status", "patch"),
        ("", "pods/status", "patch"),
        ("", "events", "create"),
        ("", "services", "get"),
        ("", "services/status", "patch"),
        (CUSTOM_RESOURCE_DEFINITIONS.group, CUSTOM_RESOURCE_DEFINITIONS.plural, "create"),
    }
    record, coredns, *others = map(allowed, ([rule] for rule in objects["Role", "weave-net"]["rules"]))
    assert set(record.values()) == {(NAME, ADDRESS_RECORD)}
    assert set(coredns.values()) == {(*CONFIGURATIONS[:1], CUSTOM, *CONFIGURATIONS[1:])}
    assert record.keys() == coredns.keys() == {("", "configmaps", "get"), ("", "configmaps", "update")}
    assert others[:2] == [{("apps", "daemonsets", "get"): (DAEMON_SET_NAME,)}, {("", "configmaps", "create"): ()}]


def test_agents_may_make_the_account_for_the_cleanup_and_have_every_right_of_it(objects):
    def holds(right, name):
        return any(right in rights and (not rights[right] or name in rights[right]) for rights in held)

    held = [allowed([rule]) for rule in objects["Role", "weave-net"]["rules"]]
    for right, names in allowed(cleanup.RULES).items():
        assert names
        assert all(holds(right, name) for name in names), right
    for kind in (SERVICE_ACCOUNTS, ROLES, ROLE_BINDINGS):
        assert holds((kind.group, kind.plural, "create"), cleanup.NAME)
    [token] = [rights for rights in held if ("", "serviceaccounts/token", "create") in rights]
    assert token == {("", "serviceaccounts/token", "create"): (cleanup.NAME,)}, "a token of another one is its rights"


def test_options_that_an_operator_put_in_survive_another_apply(objects):
    data = objects["ConfigMap", "weave-net-options"]["data"]
    assert data == {}, "kubectl apply resets what a manifest says, and all of them where it comes to say nothing"


def test_router_starts_without_a_single_option():
    options = parse_options(["router"], {"NODE_NAME": "n1"})
    assert parse_settings(options.router_arguments(["7a:00:00:00:00:01"]), {}).nickname == "n1"


def test_only_what_touches_the_kernel_has_rights_on_it(pod):
    contexts = {each["name"]: each["securityContext"] for each in pod["containers"]}
    assert contexts["weave"] == {"privileged": True, "readOnlyRootFilesystem": True}
    assert contexts["http-proxy"] == contexts["weave-npc"], "or the controller could not set routes for the proxy"
    # the agent: some installers give /opt/cni/bin and /etc/cni/net.d to a user of their own
    controller = ["NET_ADMIN", "NET_RAW", "SYS_ADMIN", "SETUID", "SETGID", "SYS_CHROOT", "KILL"]
    for name, added in (("agent", ["DAC_OVERRIDE"]), ("weave-npc", controller)):
        assert contexts[name]["capabilities"]["drop"] == ["ALL"]
        assert contexts[name]["capabilities"].get("add") == added
        assert contexts[name]["allowPrivilegeEscalation"] is False
        assert contexts[name]["readOnlyRootFilesystem"] is True
        assert contexts[name]["seccompProfile"] == {"type": "RuntimeDefault"}


def test_only_the_containers_that_call_the_api_server_have_a_token(pod):
    assert pod["automountServiceAccountToken"] is False
    assert [
        each["name"]
        for each in pod["initContainers"] + pod["containers"]
        for mount in each["volumeMounts"]
        if Path(mount["mountPath"]) == SERVICE_ACCOUNT
    ] == ["weave", "agent", "weave-npc"]


def test_every_container_has_a_memory_limit(pod):
    assert all("memory" in each["resources"]["limits"] for each in pod["initContainers"] + pod["containers"])


def test_other_cni_plugins_run_in_the_mount_namespace_of_the_node(pod):
    environ = {each["name"]: each.get("value", "n1") for each in pod["containers"][0]["env"]}
    arguments = parse_options(["router"], environ).router_arguments(["7a:00:00:00:00:01"])
    assert parse_settings(arguments, {}).plugin_mount_namespace == Path("/proc/1/ns/mnt")


def test_the_proxy_may_have_a_pod_of_its_own(pod):
    """It has what the container has, for either may serve the policy controller."""
    [other] = pods_of(BASE / "http-proxy.yaml")
    [apart] = other["containers"]
    [own] = [each for each in pod["containers"] if each["name"] == apart["name"]]
    assert {**apart, "volumeMounts": apart["volumeMounts"][:1]} == own
    assert all(other[field] == pod[field] for field in ("hostNetwork", "hostPID", "priorityClassName"))
    assert parse_controller_options(own["command"][1:], {}).http_proxy_mode == "only"


def test_probes_that_start_a_process_have_time_for_it(pod):
    probes = [each["readinessProbe"] for each in pod["containers"] if "readinessProbe" in each]
    assert [probe["timeoutSeconds"] >= 10 for probe in probes if "exec" in probe] == [True]


def test_router_sees_the_processes_by_which_runtimes_name_namespaces(pod):
    assert pod["hostPID"] is True
    assert "shareProcessNamespace" not in pod


def test_both_passwords_are_read_from_the_optional_secret(pod):
    [volume] = [volume for volume in pod["volumes"] if volume["name"] == "secret"]
    [router] = [each for each in pod["containers"] if each["name"] == "weave"]
    [place] = [mount["mountPath"] for mount in router["volumeMounts"] if mount["name"] == volume["name"]]
    options = parse_options(router["command"][1:], {"NODE_NAME": "n1"})
    assert (volume["secret"]["optional"], options.requires_secret) == (True, False)
    assert (options.secret_file, options.second_password_file) == (Path(place, "password"), Path(place, "accept"))


def test_pods_of_every_node_survive_pressure_and_taints(pod):
    assert pod["tolerations"] == [{"operator": "Exists"}]
    assert pod["priorityClassName"] == "system-node-critical"
    assert pod["hostNetwork"] is True
    mounts = {mount["name"] for each in pod["initContainers"] + pod["containers"] for mount in each["volumeMounts"]}
    assert mounts == {volume["name"] for volume in pod["volumes"]}


def pods_of(path):
    documents = [each for each in yaml.safe_load_all(path.read_text()) if each and each["kind"] == "DaemonSet"]
    return [each["spec"]["template"]["spec"] for each in documents]


@pytest.mark.parametrize(
    "path", ["kubernetes/weave.yaml", "kubernetes/http-proxy.yaml", "overlays/encrypted/sleeve.yaml"]
)
def test_what_containers_restart_with_is_kept_on_the_node(path):
    """The kubelet forgets what is in the environment alone, and then needs the API server."""
    for pod in pods_of(DEPLOY / path):
        mounted = {mount["name"] for each in pod["containers"] for mount in each["volumeMounts"]}
        volumes = [volume for volume in pod["volumes"] if volume["name"] in mounted]
        kept = {
            volume[kind][key]
            for volume in volumes
            for kind, key in (("configMap", "name"), ("secret", "secretName"))
            if kind in volume
        }
        needed = {source["configMapRef"]["name"] for each in pod["containers"] for source in each["envFrom"]}
        needed |= {
            variable["valueFrom"]["secretKeyRef"]["name"]
            for each in pod["containers"]
            for variable in each.get("env", ())
            if "secretKeyRef" in variable.get("valueFrom", {})
        }
        assert needed <= kept


def test_prometheus_finds_the_ports_where_metrics_are_served(pod):
    monitor = yaml.safe_load((DEPLOY / "monitoring" / "podmonitor.yaml").read_text())["spec"]
    declared = {
        port["name"]: (each, port["containerPort"]) for each in pod["containers"] for port in each.get("ports", ())
    }
    assert [endpoint["port"] for endpoint in monitor["podMetricsEndpoints"]] == list(declared)
    router = parse_settings(parse_options(["router"], {"NODE_NAME": "n1"}).router_arguments(["7a:00:00:00:00:01"]), {})
    assert router.prometheus_addr == ("0.0.0.0", declared["metrics"][1])
    controller, port = declared["npc-metrics"]
    assert parse_controller_options(controller["command"][1:], {}).metrics_address == ("0.0.0.0", port)


@pytest.mark.parametrize(("overlay", "families", "is_apart"), [("dual-stack", 2, False), ("encrypted", 1, True)])
def test_overlays_build_on_the_base(overlay, families, is_apart):
    directory = DEPLOY / "overlays" / overlay
    found = yaml.safe_load((directory / "kustomization.yaml").read_text())
    base, *others = found["resources"]
    assert (directory / base).resolve() == BASE
    assert all((directory / other).is_file() for other in others)
    assert BASE not in directory.parents, "kustomize refuses a base that an overlay lies in"
    [patch] = found["patches"]
    options = parse_options(["router"], {**yaml.safe_load(patch["patch"])["data"], "NODE_NAME": "n1"})
    settings = parse_settings(options.router_arguments(["7a:00:00:00:00:01"]), {})
    assert (len(settings.ipalloc_range), settings.standalone_sleeve) == (families, is_apart)


def test_every_overlay_is_tried():
    assert sorted(path.parent.name for path in DEPLOY.glob("overlays/*/kustomization.yaml")) == [
        "dual-stack",
        "encrypted",
        "k3s",
        "rke2",
    ]


@pytest.mark.parametrize("distribution", ["k3s", "rke2"])
def test_the_overlay_of_a_distribution_changes_only_the_pod_range(distribution):
    """k3s sets its own CNI directories only while flannel is on (k3s-io/k3s, pkg/executor/embed/embed.go)."""
    overlay = yaml.safe_load((DEPLOY / "overlays" / distribution / "kustomization.yaml").read_text())
    [patch] = overlay["patches"]
    environ = {**yaml.safe_load(patch["patch"])["data"], "NODE_NAME": "n1", "KUBERNETES_SERVICE_HOST": "10.43.0.1"}
    assert not parse_options(["router"], environ).pod_range_conflict_error


def test_the_sleeve_has_a_pod_of_its_own_where_the_router_starts_none():
    manifest = DEPLOY / "overlays" / "encrypted" / "sleeve.yaml"
    [sleeve] = [each for each in yaml.safe_load_all(manifest.read_text()) if each]
    [container] = sleeve["spec"]["template"]["spec"]["containers"]
    assert container["image"] == f"weave.local/weave:{__version__}"
    assert build_sleeve_parser().parse_args(container["command"][1:]).port == build_parser().parse_args([]).port
    assert sleeve["spec"]["updateStrategy"] == {"type": "OnDelete"}
