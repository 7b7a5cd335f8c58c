"""The Helm chart, as `helm template` renders it. `make test-chart` installs Helm and runs these tests."""

import json
import os
import subprocess
from pathlib import Path

import pytest
import yaml
from packaging.version import Version

from weave import __version__
from weave.config.settings import parse_settings
from weave.kube.networks.controller import CRD
from weave.kube.node.options import parse_options
from weave.npc.options import parse_options as parse_controller_options

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
CHART = DEPLOY / "helm" / "weave"
HELM = os.environ.get("HELM", str(ROOT / "build" / "helm" / "bin" / "helm"))
ON, OFF = {"enabled": True}, {"enabled": False}
ALL_OFF = {"networkPolicy": OFF, "dns": {"stubZone": False}}
ROUTER_CAPABILITIES = (
    "NET_ADMIN",
    "NET_RAW",
    "NET_BIND_SERVICE",
    "SYS_ADMIN",
    "SYS_PTRACE",
    "SYS_CHROOT",
    "SYS_NICE",
    "DAC_OVERRIDE",
    "KILL",
)
CORE = {
    "list pods",
    "watch pods",
    "list namespaces",
    "watch namespaces",
    "list services",
    "watch services",
    "get nodes",
    "list nodes",
    "watch nodes",
    "patch nodes/status",
    "create configmaps",
    "get configmaps weave-net",
    "update configmaps weave-net",
    "prepare-kernel: privileged",
    "prepare-kernel: /lib/modules",
    *(f"weave: {name}" for name in ROUTER_CAPABILITIES),
    "weave: token",
    "weave: /var/lib/weave",
    "weave: /run/weave",
    "weave: /run/netns",
    "weave: /dev/net",
    "weave: /run/xtables.lock",
    "agent: DAC_OVERRIDE",
    "agent: token",
    "agent: /var/lib/weave",
    "agent: /run/weave",
    "agent: /opt/cni/bin",
    "agent: /etc/cni/net.d",
}
POLICY_REMOVAL = {"remove-policy: NET_ADMIN", "remove-policy: /run/weave"}
WITH_UNINSTALLER = {"uninstall": {"render": True}}
SECRET = {"encryption": {"existingSecret": "mesh"}}
WEST = {"name": "west", "networkRange": "10.32.0.0/11"}
PROXY_CAPABILITIES = ("SYS_ADMIN", "SETUID", "SETGID", "SYS_CHROOT", "KILL")


def watching(*resources):
    return {f"{verb} {resource}" for resource in resources for verb in ("list", "watch")}


def template(values, *options, namespace="kube-system"):
    return subprocess.run(
        [HELM, "template", "weave", str(CHART), "--namespace", namespace, "--values", "-", *options],
        input=json.dumps(values),
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )


def render(values, *options, namespace="kube-system"):
    done = template(values, *options, namespace=namespace)
    assert done.returncode == 0, done.stderr
    return [document for document in yaml.safe_load_all(done.stdout) if document]


def find(documents, kind, name):
    [found] = [each for each in documents if (each["kind"], each["metadata"]["name"]) == (kind, name)]
    return found


def pod_of(documents, name="weave-net"):
    return find(documents, "DaemonSet", name)["spec"]["template"]["spec"]


def router_of(values):
    """Return the options of the agent and the settings of the router for these values."""
    data = find(render(values), "ConfigMap", "weave-net-options")["data"]
    options = parse_options(["router"], {**data, "NODE_NAME": "n1"})
    return options, parse_settings(options.router_arguments(["7a:00:00:00:00:01"]), {})


def privileges(values):
    """Return the RBAC permissions, capabilities, tokens and host paths of an installation."""
    documents, found = render(values, "--no-hooks"), set()
    for rule in (rule for document in documents for rule in document.get("rules", ())):
        found |= {
            f"{verb} {resource} {name}".strip()
            for verb in rule["verbs"]
            for resource in rule["resources"]
            for name in rule.get("resourceNames", [""])
        }
    for pod in (document["spec"]["template"]["spec"] for document in documents if document["kind"] == "DaemonSet"):
        assert pod["automountServiceAccountToken"] is False
        volumes = {volume["name"]: volume["hostPath"]["path"] for volume in pod["volumes"] if "hostPath" in volume}
        volumes["token"] = "token"
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            context = container["securityContext"]
            granted = ["privileged"] if context.get("privileged") else context["capabilities"]["add"]
            mounted = [volumes[mount["name"]] for mount in container["volumeMounts"] if mount["name"] in volumes]
            found |= {f"{container['name']}: {privilege}" for privilege in (*granted, *mounted)}
    return found


def test_the_committed_manifests_are_rendered_from_the_chart(tmp_path):
    subprocess.run([DEPLOY / "render.sh", tmp_path], check=True, timeout=120)
    rendered = {path.relative_to(tmp_path): path.read_text() for path in tmp_path.rglob("*.yaml")}
    assert Path("kubernetes/weave.yaml") in rendered
    assert rendered == {path: (DEPLOY / path).read_text() for path in rendered}, "run `make manifests`"


def test_the_chart_has_the_version_of_the_package():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert (chart["appVersion"], Version(chart["version"])) == (__version__, Version(__version__))


def test_with_all_features_off_only_the_core_privileges_remain():
    assert privileges(ALL_OFF) == CORE | POLICY_REMOVAL


@pytest.mark.parametrize(
    ("values", "added"),
    [
        (
            {"dns": {"stubZone": True}},
            {
                f"{verb} configmaps {name}"
                for verb in ("get", "update")
                for name in ("coredns", "coredns-custom", "rke2-coredns-rke2-coredns")
            },
        ),
        ({"dns": {"stubZone": False, "clusterDomain": "cluster.local"}}, watching("services", "endpointslices")),
        (
            {"networkPolicy": ON},
            watching(
                "services",
                "endpointslices",
                "networkpolicies",
                "clusternetworkpolicies",
                "ciliumnetworkpolicies",
                "ciliumclusterwidenetworkpolicies",
            )
            | {
                "create events",
                "weave: /etc/cni/net.d",
                "weave-npc: NET_ADMIN",
                "weave-npc: NET_RAW",
                "weave-npc: token",
                "weave-npc: /run/weave",
            },
        ),
        (
            {"loadBalancer": ON},
            watching("services", "endpointslices")
            | {
                "get services",
                "patch services/status",
                "create events",
                "get configmaps weave-load-balancers",
                "update configmaps weave-load-balancers",
            },
        ),
        (
            {"secondaryNetworks": ON},
            watching("network-attachment-definitions") | {"patch pods/status", "agent: /etc/cni/multus/net.d"},
        ),
        (
            {"encryption": {"existingSecret": "mesh"}},
            {f"sleeve: {name}" for name in ("NET_ADMIN", "NET_RAW", "SYS_NICE", "/dev/net", "/run/weave")},
        ),
        ({"bgp": {"peers": [{"address": "192.0.2.1", "as": 64512}]}}, set()),
        ({"monitoring": {"podMonitor": ON, "dashboard": ON}}, set()),
    ],
    ids=lambda item: next(iter(item)) if isinstance(item, dict) else "",
)
def test_a_feature_adds_only_its_own_privileges(values, added):
    assert privileges({**ALL_OFF, **values}) - POLICY_REMOVAL == CORE | added


def test_the_defaults_authenticate_and_encrypt_without_a_generated_secret():
    _, settings = router_of({})
    assert settings.admits_only_members
    assert settings.encrypts
    assert render({}) == render({})


@pytest.mark.parametrize(
    ("encryption", "expected"),
    [({}, False), ({"sleeveDaemonSet": True}, True), ({"existingSecret": "mesh", "sleeveDaemonSet": False}, False)],
)
def test_the_sleeve_daemonset_needs_no_secret(encryption, expected):
    values = {"encryption": encryption}
    assert any(document["metadata"]["name"] == "weave-sleeve" for document in render(values)) is expected
    assert router_of(values)[1].standalone_sleeve is expected


@pytest.mark.parametrize("has_daemon_set", [False, True])
def test_only_http_rules_add_the_proxy_and_its_capabilities(has_daemon_set):
    assert privileges({"httpRules": {**ON, "proxyDaemonSet": has_daemon_set}}) - privileges({}) == {
        *(f"weave-npc: {name}" for name in PROXY_CAPABILITIES),
        *(f"http-proxy: {name}" for name in (*PROXY_CAPABILITIES, "NET_ADMIN", "NET_RAW", "/run/weave")),
    }


def test_the_programs_do_not_use_disabled_features():
    options, settings = router_of(ALL_OFF)
    assert not any(
        (
            options.expects_npc,
            settings.expect_npc,
            options.dns.has_stub_zone,
            options.has_secondary_networks,
            options.external_ip_pools.all_ranges,
        )
    )
    assert parse_controller_options(pod_of(render({}))["containers"][-1]["command"][1:], {}).http_proxy_mode == "off"


def test_values_become_the_options_of_the_programs():
    options, settings = router_of(
        {
            "podCIDRs": ["10.48.0.0/16", "fd00:a::/64"],
            "options": {"WEAVE_MTU": 1400},
            "loadBalancer": {
                **ON,
                "ranges": ["192.0.2.50-192.0.2.60"],
                "default": False,
                "pools": {"public": ["203.0.113.8/29", "2001:db8::/120"], "inner": ["192.0.2.70/32"]},
            },
            "bgp": {"as": 4200000001, "peers": [{"address": "192.0.2.1", "as": 4200000000, "port": 1179}]},
            "secondaryNetworks": {**ON, "namespaces": ["*"]},
            "extraArgs": ["--resolv-conf", "/it's a file"],
        }
    )
    assert (options.ipam_range, settings.mtu, options.shared_k8s_namespaces) == (
        "10.48.0.0/16,fd00:a::/64",
        1400,
        ("*",),
    )
    assert (sorted(options.external_ip_pools.named_pools), options.external_ip_pools.is_default_class) == (
        ["inner", "public"],
        False,
    )
    assert options.extra_arguments[-4:] == (
        "--bgp=192.0.2.1,as=4200000000,port=1179",
        "--bgp-as=4200000001",
        "--resolv-conf",
        "/it's a file",
    )


def test_the_cluster_values_become_the_options_of_the_router():
    _, settings = router_of(
        {
            **SECRET,
            "podCIDRs": ["10.48.0.0/13", "fd00:a:0:1::/64"],
            "cluster": {
                "name": "east",
                "networkRange": "10.32.0.0/11,fd00:a::/48",
                "peers": ["relay.example.com", "[2001:db8::7]:7000"],
            },
        }
    )
    assert str(settings.cluster) == "east 10.48.0.0/13 fd00:a:0:1::/64"
    assert list(map(str, settings.network_range)) == ["10.32.0.0/11", "fd00:a::/48"]
    assert settings.cluster_peer == ("relay.example.com", "[2001:db8::7]:7000")


def test_joining_restarts_the_pods_and_adds_only_the_privileges_of_service_exports():
    joined = {**SECRET, "cluster": WEST}
    before, after = (find(render(values), "DaemonSet", "weave-net")["spec"]["template"] for values in (SECRET, joined))
    assert before != after
    assert privileges({**ALL_OFF, **joined}) == privileges({**ALL_OFF, **SECRET}) | watching(
        "services", "endpointslices", "serviceexports", "serviceimports"
    ) | {
        "create serviceimports",
        "update serviceimports",
        "delete serviceimports",
        "update serviceimports/status",
        "update serviceexports/status",
    }
    assert router_of(joined)[0].dns.cluster_name == "west"


def crds_of(values):
    documents = render({**SECRET, "cluster": WEST, "secondaryNetworks": ON, **values})
    return [document for document in documents if document["kind"] == "CustomResourceDefinition"]


def test_no_tool_deletes_a_crd():
    """Argo CD deletes a hook before each sync. Helm, Argo CD and Flux each have an annotation against pruning."""
    crds = crds_of({})
    assert {crd["spec"]["names"]["kind"] for crd in crds} == {
        "NetworkAttachmentDefinition",
        "ServiceExport",
        "ServiceImport",
    }
    for crd in crds:
        assert crd["metadata"]["annotations"] == {
            "helm.sh/resource-policy": "keep",
            "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "kustomize.toolkit.fluxcd.io/prune": "disabled",
        }


def test_crds_can_be_left_to_another_program():
    assert crds_of({"crds": OFF}) == []


def hooks_of(documents):
    return [document for document in documents if "helm.sh/hook" in document["metadata"].get("annotations", {})]


def test_a_render_has_no_hook_so_kubectl_and_kustomize_can_apply_it():
    documents = render({**SECRET, "cluster": WEST, "secondaryNetworks": ON, "uninstall": {"purge": True}})
    assert hooks_of(documents) == []
    assert "weave-uninstall" not in {document["metadata"]["name"] for document in documents}


def test_argo_cd_runs_the_rendered_hooks_only_after_a_deletion():
    documents = render(WITH_UNINSTALLER)
    assert {hook["metadata"]["annotations"]["helm.sh/hook"] for hook in hooks_of(documents)} == {"post-delete"}
    assert [document for document in documents if document not in hooks_of(documents)] == render({})


def test_the_placement_values_reach_every_daemon_set():
    values = {"podLabels": {"team": "net"}, "podAnnotations": {"example.com/a": "b"}, "priorityClassName": "high"}
    documents = render({**SECRET, **values, "httpRules": {**ON, "proxyDaemonSet": True}})
    for name in ("weave-net", "weave-sleeve", "weave-http-proxy"):
        pod = find(documents, "DaemonSet", name)["spec"]["template"]
        assert pod["metadata"]["labels"] == {"name": name, "team": "net"}
        assert (pod["metadata"]["annotations"]["example.com/a"], pod["spec"]["priorityClassName"]) == ("b", "high")
        assert "virtual-kubelet" in json.dumps(pod["spec"]["affinity"])


def test_the_update_strategy_is_a_value():
    daemon_set = find(
        render({"updateStrategy": {"rollingUpdate": {"maxUnavailable": "10%"}}}), "DaemonSet", "weave-net"
    )
    assert daemon_set["spec"]["updateStrategy"] == {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "10%"}}


@pytest.mark.parametrize(("version", "has_field"), [("1.29.9", False), ("1.30.0+k3s1", True)])
def test_apparmor_is_set_as_the_kubernetes_version_requires(version, has_field):
    pod = find(render({}, "--kube-version", version), "DaemonSet", "weave-net")["spec"]["template"]
    assert ("appArmorProfile" in pod["spec"]["containers"][0]["securityContext"]) == has_field
    assert ("container.apparmor.security.beta.kubernetes.io/weave" in pod["metadata"]["annotations"]) != has_field


def test_every_container_of_weave_net_has_a_liveness_probe():
    assert all("livenessProbe" in container for container in pod_of(render({}))["containers"])


def test_ascending_external_ranges_are_accepted():
    ranges = [
        "192.0.2.9-192.0.2.10",
        "192.0.2.200-192.0.3.1",
        "192.0.2.20-192.0.2.20",
        "192.0.2.30",
        "2001:db8::9-2001:db8::10",
        "2001:db8::1:ffff-2001:DB8:0:0:0:0:2:A",
        "2001:db8:1::/120",
    ]
    options, _ = router_of({"loadBalancer": {**ON, "ranges": ranges}})
    assert len(options.external_ip_pools.default_ranges.ranges) == len(ranges)


def test_a_large_number_is_not_written_with_an_exponent():
    assert (
        find(render({"options": {"CONN_LIMIT": 1000000}}), "ConfigMap", "weave-net-options")["data"]["CONN_LIMIT"]
        == "1000000"
    )


@pytest.mark.parametrize(
    "values",
    [
        {"enabled": True, "global": {"clusterCIDR": "10.42.0.0/16"}},
        {"options": None, "extraArgs": None, "podCIDRs": None, "cluster": None},
    ],
)
def test_values_of_a_parent_chart_and_null_values_change_nothing(values):
    assert render(values) == render({})


def test_the_uninstall_job_has_the_tolerations_of_the_values():
    toleration = {"key": "dedicated", "operator": "Exists", "effect": "NoExecute"}
    job = find(render({**WITH_UNINSTALLER, "tolerations": [toleration]}), "Job", "weave-uninstall")
    assert toleration in job["spec"]["template"]["spec"]["tolerations"]


def test_a_changed_option_restarts_the_pods():
    first, second = (find(render({"options": {"WEAVE_MTU": mtu}}), "DaemonSet", "weave-net") for mtu in (1400, 1410))
    assert first["spec"]["template"] != second["spec"]["template"]


def test_no_router_starts_without_the_named_secret():
    pod = pod_of(render(SECRET))
    [volume] = [volume["secret"] for volume in pod["volumes"] if "secret" in volume]
    assert (volume["secretName"], volume["optional"]) == ("mesh", False)
    assert parse_options(pod["containers"][0]["command"][1:], {"NODE_NAME": "n1"}).requires_secret
    assert "secretKeyRef" not in json.dumps(pod)


@pytest.mark.parametrize("distribution", ["k3s", "rke2"])
def test_a_distribution_gets_the_settings_of_its_overlay(distribution):
    documents = render({"distribution": distribution})
    patches = yaml.safe_load((DEPLOY / "overlays" / distribution / "kustomization.yaml").read_text())["patches"]
    [options] = (yaml.safe_load(patch["patch"]) for patch in patches)
    assert options["data"].items() <= find(documents, "ConfigMap", "weave-net-options")["data"].items()
    assert pod_of(documents)["volumes"] == pod_of(render({}))["volumes"], "without flannel, containerd has its defaults"


def test_the_agent_can_follow_the_symlinks_in_the_plugin_directory_of_k3s():
    volumes = pod_of(render({"cni": {"binDir": "/var/lib/rancher/k3s/data/cni"}}))["volumes"]
    assert {"name": "k3s-data", "hostPath": {"path": "/var/lib/rancher/k3s/data"}} in volumes


def test_in_another_namespace_only_the_coredns_roles_are_in_kube_system():
    documents = render(WITH_UNINSTALLER, namespace="weave")
    assert sorted(
        (each["kind"], each["metadata"]["name"])
        for each in documents
        if each["metadata"].get("namespace", "weave") != "weave"
    ) == [(kind, name) for kind in ("Role", "RoleBinding") for name in ("weave-net-coredns", "weave-uninstall")]


def test_the_chart_creates_the_same_crd_as_the_agent():
    values = {"secondaryNetworks": ON}
    assert find(render(values), CRD["kind"], CRD["metadata"]["name"])["spec"] == CRD["spec"]


def test_the_dashboard_is_that_of_the_repository():
    found = find(render({"monitoring": {"dashboard": ON}}), "ConfigMap", "weave-net-dashboard")
    assert found["data"] == {"weave.json": (DEPLOY / "monitoring" / "dashboard.json").read_text()}


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"loadbalancer": ON}, "loadbalancer"),
        ({"podCIDRs": ["10.32.0.0"]}, "podCIDRs"),
        ({"loadBalancer": {**ON, "ranges": ["192.0.2.50.192.0.2.60"]}}, "/loadBalancer/ranges/0"),
        ({"loadBalancer": {**ON, "pools": {"inner": ["192.0.2.50-60"]}}}, "/loadBalancer/pools/inner/0"),
        ({"bgp": None}, "missing property 'bgp'"),
        ({"updateStrategy": {"rollingUpdate": {"maxSurge": "10%"}}}, "a node can run only one router"),
        ({"podLabels": {"name": "other"}}, "podLabels"),
        ({"distribution": "k0s"}, "distribution"),
        ({"loadBalancer": {"ranges": ["192.0.2.50/32"]}}, "set loadBalancer.enabled=true"),
        ({"httpRules": ON, "networkPolicy": OFF}, "set networkPolicy.enabled=true"),
        ({"options": {"EXTERNAL_RANGE": "192.0.2.50/32"}}, "set the value loadBalancer.ranges instead"),
        ({"loadBalancer": {**ON, "ranges": ["192.0.2.10-192.0.2.9"]}}, "is reversed; write 192.0.2.9-192.0.2.10"),
        (
            {"loadBalancer": {**ON, "pools": {"v6": ["2001:db8::1:0-2001:db8::ffff"]}}},
            "loadBalancer.pools.v6: the range",
        ),
        ({"loadBalancer": {**ON, "ranges": ["192.0.2.50-192.0.2.256"]}}, "192.0.2.256 is not an IP address"),
        ({"loadBalancer": {**ON, "ranges": ["192.0.2.0/33"]}}, "the prefix length is at most 32"),
        ({**SECRET, "cluster": {**WEST, "name": "West"}}, "/cluster/name"),
        ({**SECRET, "cluster": {**WEST, "peers": ["a,b"]}}, "/cluster/peers/0"),
        ({**SECRET, "cluster": {"name": "west"}}, "needs both cluster.name and cluster.networkRange"),
        ({**SECRET, "cluster": {"peers": ["192.0.2.1"]}}, "needs both cluster.name and cluster.networkRange"),
        ({"cluster": WEST}, "set encryption.existingSecret"),
        ({**SECRET, "cluster": {**WEST, "networkRange": "10.32.0.0/12"}}, "must contain the pod range 10.32.0.0/12"),
        ({**SECRET, "cluster": {**WEST, "networkRange": "10.48.0.0/12"}, "distribution": "k3s"}, "range 10.42.0.0/16"),
        (
            {
                **SECRET,
                "cluster": {**WEST, "networkRange": "10.32.0.0/11,fd00:b::/48"},
                "podCIDRs": ["10.32.0.0/12", "fd00:a::/64"],
            },
            "must contain the pod range fd00:a::/64",
        ),
        ({"options": {"CLUSTER_NAME": "west"}}, "set the value cluster.name instead"),
    ],
)
def test_invalid_values_are_refused(values, message):
    done = template(values)
    assert (done.returncode, message in done.stderr) == (1, True)
