"""Translate Weave Net's DaemonSet to weave's settings. No I/O.

Each variable and argument is either translated or listed as omitted. A password is never part of the result.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from weave.cli.removed_commands import OPTIONS
from weave.errors import LocalError
from weave.kube.resource import Object, as_list, as_mapping, as_text, metadata
from weave.model.addresses import parse_network

DEFAULT_RANGE = "10.32.0.0/12"
"""The default of Weave Net."""
SECRET_NAME = "weave-password"  # noqa: S105 - the name of a Secret
_OPTION_BY_SETTING = {
    "WEAVE_MTU": "WEAVE_MTU",
    "CONN_LIMIT": "CONN_LIMIT",
    "HAIRPIN_MODE": "HAIRPIN_MODE",
    "WEAVE_METRICS_ADDR": "WEAVE_PROMETHEUS_ADDR",
    "--mtu": "WEAVE_MTU",
    "--conn-limit": "CONN_LIMIT",
    "--trusted-subnets": "TRUSTED_SUBNETS",
    "--log-level": "WEAVE_LOG_LEVEL",
}
_WITHOUT_EFFECT = ("HOSTNAME", "INIT_CONTAINER", "CHECKPOINT_DISABLE", "EXTRA_ARGS")
_ADVICE = {
    **OPTIONS,
    "KUBE_PEERS": "nodes find each other through the API server",
    "IPALLOC_INIT": "nodes divide the range through the API server",
    "IPTABLES_BACKEND": "weave works with both backends",
    "DB_PREFIX": "the state is in /var/lib/weave",
    "WEAVE_EXPOSE_IP": "weave allocates the IP of each node's bridge",
    "WEAVE_STATUS_ADDR": "the status is on 127.0.0.1:6782",
    "WEAVE_METRICS_ADDR": "port 6782 serves the local status; scrape port 6780",
}
_FLAG = re.compile(r"(?<!\S)--?([\w-]+)(?:=(\S*)|\s+((?<=password\s)\S+|[^-\s]\S*))?")
"""An option and its value. Weave Net splits EXTRA_ARGS at white space; only a password can start with a dash."""


@dataclass(slots=True)
class ChartSettings:
    """The settings of weave that correspond to a DaemonSet of Weave Net."""

    pod_range: str = DEFAULT_RANGE
    enforces_policy: bool = True
    password_step: str = ""
    """The command or instruction that creates weave's Secret; empty without encryption."""
    options: dict[str, str] = field(default_factory=dict)
    extra_args: list[str] = field(default_factory=list)
    omitted: list[str] = field(default_factory=list)

    def helm_values(self) -> dict[str, object]:
        """Return the values for the chart."""
        values: dict[str, object] = {
            "podCIDRs": [self.pod_range],
            "encryption": {"existingSecret": SECRET_NAME} if self.password_step else None,
            "networkPolicy": None if self.enforces_policy else {"enabled": False},
            "options": self.options,
            "extraArgs": self.extra_args,
        }
        return {key: value for key, value in values.items() if value}

    def manifest_options(self) -> dict[str, str]:
        """Return the data of the ConfigMap `weave-net-options`."""
        options = {
            "IPALLOC_RANGE": self.pod_range,
            "EXPECT_NPC": "" if self.enforces_policy else "0",
            "EXTRA_ARGS": shlex.join(self.extra_args),
        }
        return {name: value for name, value in (options | self.options).items() if value}


def translate_daemonset(objects: Sequence[Object]) -> ChartSettings:
    """Translate the DaemonSet of Weave Net among `objects`; raise `LocalError` if its settings are unknown."""
    daemonsets = [entry for entry in objects if entry.get("kind") == "DaemonSet"]
    routers = [(entry, container) for entry in daemonsets for container in _containers(entry) if _is_router(container)]
    if len(routers) != 1:
        raise LocalError(
            f"the input has {len(routers)} DaemonSets of Weave Net instead of one; "
            "use the output of `kubectl get ds,netpol -A -o json`"
        )
    [(daemonset, router)] = routers
    settings = ChartSettings()
    for name, value in _read_settings(router):
        _translate(settings, name, value)
    if reference := _password_reference(router):
        settings.password_step = _copy_command(as_text(metadata(daemonset).get("namespace")), reference)
    for container in _containers(daemonset):
        if container is not router and (container.get("name") != "weave-npc" or container.get("args")):
            settings.omitted.append(f"the container {container.get('name')}: its settings are not translated")
    placement = [key for key in ("nodeSelector", "affinity") if _pod_spec(daemonset).get(key)]
    settings.omitted += [f"{key}: copy it to the chart's value of that name" for key in placement]
    return settings


def _pod_spec(daemonset: Object) -> Object:
    return as_mapping(as_mapping(as_mapping(daemonset.get("spec")).get("template")).get("spec"))


def _containers(daemonset: Object) -> list[Object]:
    return [as_mapping(container) for container in as_list(_pod_spec(daemonset).get("containers"))]


def _is_router(container: Object) -> bool:
    return "/home/weave/launch.sh" in as_list(container.get("command")) or "weave-kube" in as_text(
        container.get("image")
    )


def _variables(router: Object) -> dict[str, Object]:
    return {as_text(variable.get("name")): variable for variable in map(as_mapping, as_list(router.get("env")))}


def _password_reference(router: Object) -> Object:
    return as_mapping(as_mapping(_variables(router).get("WEAVE_PASSWORD", {}).get("valueFrom")).get("secretKeyRef"))


def _read_settings(router: Object) -> Iterator[tuple[str, str]]:
    """Yield the names and values of the variables, and then of the arguments, which override the variables."""
    variables = _variables(router)
    indirect = ["envFrom"] if router.get("envFrom") else []
    indirect += [
        name
        for name, variable in variables.items()
        if name not in ("HOSTNAME", "WEAVE_PASSWORD")
        and ("valueFrom" in variable or "$(" in str(variable.get("value")))
    ]
    if indirect:
        raise LocalError(
            f"cannot resolve {', '.join(indirect)} in Weave Net's DaemonSet; save the input to a file, and replace "
            "each reference with `env` entries that have a `value`"
        )
    for name, variable in variables.items():
        if name not in _WITHOUT_EFFECT and (variable.get("value") or variable.get("valueFrom")):
            yield name, as_text(variable.get("value"))
    extra_args = variables.get("EXTRA_ARGS", {}).get("value")
    arguments = map(as_text, [extra_args, *as_list(router.get("command")), *as_list(router.get("args"))])
    for name, attached, separate in _FLAG.findall(" ".join(arguments)):
        yield f"--{name}", attached or separate


def _translate(settings: ChartSettings, name: str, value: str) -> None:
    match name:
        case "IPALLOC_RANGE" | "--ipalloc-range":
            settings.pod_range = str(parse_network(value))
        case "WEAVE_PASSWORD" | "--password":
            settings.password_step = f"store {name} in the key `password` of the Secret kube-system/{SECRET_NAME}"
        case "EXPECT_NPC":
            settings.enforces_policy = value != "0"
        case "NO_MASQ_LOCAL":
            settings.options[name] = "0" if value == "0" else "1"
        case "WEAVE_NO_FASTDP" | "--no-fastdp" if value != "false" or name == "WEAVE_NO_FASTDP":
            settings.extra_args.append("--no-vxlan")
        case "--ipalloc-default-subnet":
            settings.extra_args.append(f"{name}={value}")
        case _ if name in _OPTION_BY_SETTING and not value.endswith(":6782"):
            settings.options[_OPTION_BY_SETTING[name]] = value
        case _:
            settings.omitted.append(f"{name}: {_ADVICE.get(name, 'not translated; see docs/from-weave-net.md')}")


def _copy_command(namespace: str, reference: Object) -> str:
    key = as_text(reference.get("key")).replace(".", r"\.")
    read = ["kubectl", "-n", namespace or "kube-system", "get", "secret", as_text(reference.get("name"))]
    return (
        f"{shlex.join([*read, '-o', f'jsonpath={{.data.{key}}}'])} | base64 -d | "
        f"kubectl -n kube-system create secret generic {SECRET_NAME} --from-file=password=/dev/stdin"
    )
