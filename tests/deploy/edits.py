"""A Compose project, and seeded edits of it for each service key of Compose's schema.

    s0      owns the namespaces and volumes that other services may share
    s1, s3  listen, and have a volume; s3 also has a writable file
    s2      listens, and is replaced start-first
    s4...   only sleep; those with an odd number have a volume

Each hook appends a line to its service's volume, so only a service with a volume gets hooks.
"""

import json
import platform
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from weave.deployer.compose.files.dialect import format_model

UNTESTED_KEYS = {
    "build": "needs a daemon of the operator's; test_images.py builds",
    "cgroup_parent": "would leave a cgroup on the machine",
    "cpu_rt_period": "needs a kernel and a daemon with real-time scheduling",
    "cpu_rt_runtime": "needs a kernel and a daemon with real-time scheduling",
    "credential_spec": "works only on Windows",
    "gpus": "needs a GPU",
    "models": "needs Docker's model runner; test_compose_dialect.py checks the host's file",
    "provider": "needs a plugin, and creates no container",
    "storage_opt": "needs a file system with project quotas",
    "use_api_socket": "would copy the machine's registry credentials into a container",
}
TEXTS = (
    *("plain", "0x00112233445566778899aabbccddeeff", "0400", "1e3", "no", "2001-01-01", "a $b ${c}", 'it\'s "a" \\n'),
    *("\n    indented\n  less\n", "\ttab\r\n", "é\x85\u2028😀"),
)
IMAGES = ("app:1", "app:2")
SHARED = "shared"
"""A secret that several services may have."""
_LISTENERS = (1, 2, 3)
_START_FIRST = {"update_config": {"order": "start-first"}}
_CONFLICTS = (
    ({"network_mode"}, {"networks", "ports", "expose", "links", "external_links", "mac_address", "sysctls"}),
    ({"network_mode"}, {"hostname", "domainname", "dns", "dns_opt", "dns_search", "extra_hosts"}),
    ({"network_mode"}, {"pre_start"}),
    ({"uts"}, {"hostname", "domainname"}),
    ({"scale"}, {"deploy"}),
    ({"scale", "deploy"}, {"container_name", "mac_address", "network_mode"}),
    ({"cpus"}, {"cpu_period", "cpu_quota"}),
    ({"read_only"}, {"secrets", "configs"}),
)
"""Docker or Compose rejects a service that has keys of both sets."""
_NOT_FOR_OWNER = {"depends_on", "links", "volumes_from", "network_mode", "ipc", "pid", "scale", "deploy", "presence"}
_ONLY_WITH_VOLUME = {"pre_start", "post_start", "pre_stop", "volume name"}
_OTHER_EDITS = ("contents",) * 8 + ("moved tag", "volume name", "presence", "pre_start", "volumes", "image") * 2


def list_values(number: int, text: str) -> dict[str, list[Any]]:
    """Return the values that each key of a service may have. `text` is escaped for Compose."""
    name = f"s{number}"

    def hook(kind: str, **keys: object) -> list[object]:
        script = f'printf "{kind} %s %s\\n" "$$VERSION" "$$0" >> /state/hooks'
        return [{"command": ["sh", "-c", script, text], "user": "0", **keys}]

    mounts = [
        f"./{name}-directory:/mnt/directory:ro",
        {"type": "bind", "source": f"./{name}-file", "target": "/mnt/file", "read_only": True},
    ]
    if number > 0 and number % 2 == 0:  # Docker cannot pass this mount on to a hook, or to another service
        mounts.append({"type": "tmpfs", "target": "/mnt/tmpfs", "tmpfs": {"size": "1m"}})
    secrets: list[list[object]] = [[f"{name}-secret", SHARED], [SHARED]]
    if number > 0:  # weave mounts such a secret, so `volumes_from` would pass it on
        secrets.append([{"source": f"{name}-variable", "uid": "70", "mode": 0o400}])
    return {
        "annotations": [{"note": text}],
        "attach": [False],
        "blkio_config": [{"weight": 0}],
        "cap_add": [["SYS_NICE"], ["NET_ADMIN"]],
        "cap_drop": [["MKNOD"]],
        "cgroup": ["host", "private"],
        "command": [[*_define_base(number)["command"], text]],
        "configs": [[{"source": f"{name}-{kind}", "target": "/mnt/config"}] for kind in ("config", "inline")],
        "container_name": [f"${{COMPOSE_PROJECT_NAME}}-named-{name}"],
        "cpu_count": [1],
        "cpu_percent": [50],
        "cpu_period": [200_000],
        "cpu_quota": [90_000],
        "cpu_shares": [512],
        "cpus": [0.7, "1"],
        "cpuset": ["0"],
        "depends_on": [["s0"], {"s0": {"condition": "service_started", "restart": True}}],
        "deploy": [
            {"replicas": 2, **_define_base(number).get("deploy", {})},
            {"restart_policy": {"condition": "on-failure", "max_attempts": 2}, **_START_FIRST},
        ],
        "develop": [{"watch": [{"path": ".", "action": "sync", "target": "/tmp"}]}],
        "device_cgroup_rules": [["c 1:3 mr"]],
        "devices": [["/dev/null:/dev/other"], ["/dev/zero:/dev/other:r"]],
        "dns": ["127.0.0.2"],
        "dns_opt": [["ndots:2"]],
        "dns_search": ["example.test"],
        "domainname": ["example.test"],
        "entrypoint": [[], ["busybox", "env", f"FIRST={text}"]],
        "env_file": [f"{name}-env", [{"path": "absent", "required": False}, f"{name}-env"]],
        "environment": [{"TEXT": text, "EMPTY": "", "UNSET": None}, [f"x-text={text}", "NAME$$=${INTERPOLATED}"]],
        "expose": [[8000 + number], ["53/udp"]],
        "extends": [{"file": "base.yaml", "service": "base"}],
        "external_links": [["elsewhere:alias"]],
        "extra_hosts": [["other:127.0.0.3"], {"other": "::1"}],
        "group_add": [["70"]],
        "healthcheck": [
            {"test": "true", "interval": "1h", "start_period": "1m", "start_interval": "200ms", "retries": 2},
            {"disable": True},
        ],
        "hostname": ["named"],
        "image": list(IMAGES),
        "init": [True, False],
        "ipc": ["private", "service:s0"],
        "isolation": ["default"],
        "label_file": [f"{name}-labels"],
        "labels": [{"text": text, "a$b": "1"}, [f"x-text={text}"]],
        "links": [["s0:owner"]],
        "logging": [{"driver": "json-file", "options": {"max-size": "1m"}}, {"driver": "local"}],
        "mac_address": [f"02:00:00:00:17:{number:02}"],
        "mem_limit": ["64m", 100_000_000],
        "mem_reservation": ["32m"],
        "mem_swappiness": [10],
        "memswap_limit": [-1],
        "network_mode": ["none", "service:s0"],
        "networks": [["back"], {"default": {"aliases": [f"{name}-alias"]}, "back": {}}],
        "oom_kill_disable": [True],
        "oom_score_adj": [900],
        "pid": ["service:s0"],
        "pids_limit": [100],
        "platform": [f"linux/{'arm64' if platform.machine() == 'aarch64' else 'amd64'}"],
        "ports": [[f"127.0.0.1::{8000 + number}"]],
        "post_start": [hook("post_start")],
        "pre_start": [hook("pre_start"), hook("pre_start", image=IMAGES[1])],
        "pre_stop": [hook("pre_stop")],
        "privileged": [True],
        "profiles": [["enabled"]],
        "pull_policy": ["never", "missing"],
        "pull_refresh_after": ["1h"],
        "read_only": [True],
        "restart": ["unless-stopped", "on-failure:3"],
        "runtime": ["runc"],
        "scale": [2, 1],
        "secrets": secrets,
        "security_opt": [["no-new-privileges:true"], ["seccomp=./seccomp.json"]],
        "shm_size": ["8m"],
        "stdin_open": [True],
        "stop_grace_period": ["1m30s"],
        "stop_signal": ["KILL"],
        "sysctls": [{"net.ipv4.tcp_keepalive_time": 600}],
        "tmpfs": ["/cache", ["/cache:size=1m"]],
        "tty": [True],
        "ulimits": [{"core": 0}, {"nofile": {"soft": 512, "hard": 1024}, "core": {"soft": 0, "hard": 1}}],
        "user": ["70:70"],
        "userns_mode": ["host"],
        "uts": ["host"],
        "volumes": [[*_define_base(number)["volumes"], mount] for mount in mounts],
        "volumes_from": [["s0"], ["s0:ro"]],
        "working_dir": ["/tmp"],
    }


def _define_base(number: int) -> dict[str, Any]:
    script = f"exec httpd -f -p {8000 + number}" if number in _LISTENERS else "exec sleep 1d"
    extras = {
        0: {"ipc": "shareable", "volumes": ["./s0-owned:/mnt/owned:ro"]},
        2: {"deploy": _START_FIRST},
        3: {"volumes": ["s3:/state", "./s3-writable:/mnt/writable"]},
    }
    return {
        "image": f"app:s{number}",
        "command": ["sh", "-c", script],
        "stop_signal": "SIGKILL",
        "volumes": [f"s{number}:/state"] if number % 2 else [],
        **extras.get(number, {}),
    }


@dataclass
class Service:
    """The edits of one service so far."""

    number: int
    keys: dict[str, Any] = field(default_factory=dict)
    is_present: bool = True
    tagged: str = IMAGES[0]
    """The image that the service's own tag points to."""
    volume_version: int = 0

    @property
    def name(self) -> str:
        """Return the service's name."""
        return f"s{self.number}"

    @property
    def definition(self) -> dict[str, Any]:
        """Return the service as the Compose file has it."""
        return _define_base(self.number) | self.keys

    def allows(self, edit: str) -> bool:
        """Return whether an edit makes sense for this service."""
        if not self.is_present or edit == "presence":
            return edit == "presence" and self.number > 0 and self.number % 2 == 0
        if edit in _ONLY_WITH_VOLUME:
            return self.number % 2 == 1
        if edit in ("ports", "expose"):
            return self.number in _LISTENERS
        return self.number > 0 or edit not in _NOT_FOR_OWNER


class EditedProject:
    """A project whose edits are drawn from a shuffled deck, so that each key has its turn."""

    def __init__(self, seed: int, size: int) -> None:
        self._rng = random.Random(seed)
        self.services = [Service(number) for number in range(size)]
        kinds = ("directory", "file", "owned", "writable", "secret", "config", "variable", "inline", "env", "labels")
        self._versions = dict.fromkeys((SHARED, *(f"s{number}-{kind}" for number in range(size) for kind in kinds)), 0)
        self._deck: list[str] = []
        for key in list_values(0, ""):
            self._set_key(self._rng.choice([service for service in self.services if service.allows(key)]), key)

    def edit(self, count: int) -> Iterator[str]:
        """Make and describe edits. Each has a service of its own, so that no edit's recreation hides another edit."""
        for service in self._rng.sample(self.services, count):
            if not any(self._can_edit(service, edit) for edit in self._deck):
                edits = [*list_values(0, ""), *_OTHER_EDITS]
                self._deck += self._rng.sample(edits, len(edits))
            edit = next(edit for edit in self._deck if self._can_edit(service, edit))
            self._deck.remove(edit)
            yield f"{service.name}: {edit} {self._apply(service, edit)}"

    def _can_edit(self, service: Service, edit: str) -> bool:
        return service.allows(edit) and (edit != "contents" or bool(self._list_files(service)))

    def _apply(self, service: Service, edit: str) -> object:
        match edit:
            case "contents":
                name = self._rng.choice(self._list_files(service))
                self._versions[name] += 1
                return name
            case "moved tag":
                service.tagged = IMAGES[1 - IMAGES.index(service.tagged)]
                return service.tagged
            case "volume name":
                service.volume_version += 1
                return service.volume_version
            case "presence":
                service.is_present = not service.is_present
                return service.is_present
            case _:
                return self._set_key(service, edit)

    def _set_key(self, service: Service, key: str) -> object:
        """Give a key another value, or remove it."""
        values = list_values(service.number, self._rng.choice(TEXTS).replace("$", "$$"))[key]
        value = self._rng.choice([value for value in (*values, None) if value != service.keys.get(key)])
        dropped = {key}.union(*(other for pair in _CONFLICTS for own, other in (pair, pair[::-1]) if key in own))
        service.keys = {name: kept for name, kept in service.keys.items() if name not in dropped}
        if value is not None:
            service.keys[key] = value
        return value

    def _list_files(self, service: Service) -> list[str]:
        return [name for name in self._versions if name in json.dumps(service.definition)]

    def write(self, directory: Path, project_name: str, *, is_twin: bool) -> None:
        """Write the project's files.

        Compose recreates no container for a changed file, whereas weave does. So the twin has a label with the versions
        of its files. Unlike weave, Compose recreates a container for `develop`, and for a first `deploy.replicas`. So
        the twin never has `develop`, and always has `deploy`.
        """
        present = [service for service in self.services if service.is_present]
        names = [service.name for service in self.services]
        network = {"driver": "bridge" if is_twin else "weave"}
        document = {
            "name": project_name,
            "x-weave": {"hosts": {"h1": [service.name for service in present]}},
            "services": {service.name: service.definition for service in present},
            "networks": {"default": network, "back": network},
            "volumes": {row.name: {"name": f"{project_name}-{row.name}-{row.volume_version}"} for row in self.services},
            "secrets": {SHARED: {"file": SHARED}}
            | {f"{name}-secret": {"file": f"{name}-secret"} for name in names}
            | {f"{name}-variable": {"environment": f"{name}_variable"} for name in names},
            "configs": {f"{name}-config": {"file": f"{name}-config"} for name in names}
            | {f"{name}-inline": {"content": self._text_of(f"{name}-inline").replace("$", "$$")} for name in names},
        }
        variables = (f"{name}_variable={self._versions[f'{name}-variable']}\n" for name in names)
        files = {
            "compose.yaml": format_model(document),
            ".env": f"COMPOSE_PROFILES=enabled\nINTERPOLATED='0x{'f' * 40} $a'\n{''.join(variables)}",
            "base.yaml": "services: {base: {environment: {EXTENDED: '007'}, cap_drop: [AUDIT_WRITE]}}",
            "seccomp.json": '{"defaultAction": "SCMP_ACT_ALLOW"}',
        }
        for name, version in self._versions.items():
            path = f"{name}/page" if name.endswith(("-directory", "-owned")) else name
            files[path] = f"FROM_FILE={version}\n" if name.endswith(("-env", "-labels")) else self._text_of(name)
        if is_twin:
            files["compose.override.yaml"] = "services:\n" + "".join(map(self._format_override, present))
        for name, text in files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(text.encode())

    def _text_of(self, name: str) -> str:
        version = self._versions[name]
        return f"{name} {version} {TEXTS[version % len(TEXTS)]}"

    def _format_override(self, service: Service) -> str:
        versions = " ".join(f"{name}={self._versions[name]}" for name in self._list_files(service))
        keys = f"labels: {{versions: '{versions}'}}, deploy: {{labels: [twin]}}, develop: !reset null"
        return f"  {service.name}: {{{keys}}}\n"
