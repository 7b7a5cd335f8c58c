"""Which keys of a Compose file weave knows, and which of them it ignores. No I/O.

A newer Compose can accept further keys. weave passes such a key of a service on to the host's Compose, but cannot know
whether two containers with that key may run at once.
"""

from collections.abc import Iterator

from weave.deployer.compose.files.dialect import RESOURCE_SECTIONS
from weave.deployer.compose.project import Model, Project

_SERVICE_KEYS_TEXT = """
annotations attach blkio_config build cap_add cap_drop cgroup cgroup_parent command configs container_name cpu_count
cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset credential_spec depends_on deploy
develop device_cgroup_rules devices dns dns_opt dns_search domainname entrypoint env_file environment expose extends
external_links extra_hosts gpus group_add healthcheck hostname image init ipc isolation label_file labels links logging
mac_address mem_limit mem_reservation mem_swappiness memswap_limit models network_mode networks oom_kill_disable
oom_score_adj pid pids_limit platform ports post_start pre_start pre_stop privileged profiles provider pull_policy
pull_refresh_after read_only restart runtime scale secrets security_opt shm_size stdin_open stop_grace_period
stop_signal storage_opt sysctls tmpfs tty ulimits use_api_socket user userns_mode uts volumes volumes_from working_dir
"""
SERVICE_KEYS = frozenset(_SERVICE_KEYS_TEXT.split())
"""The keys of Compose 5.5's schema. Add a key only together with an edit of the differential test."""
_TOP_LEVEL_KEYS = frozenset(("name", "services", *RESOURCE_SECTIONS))
_UPDATE_DEFAULTS = {"delay": "0s", "parallelism": 1, "failure_action": "pause", "max_failure_ratio": 0}
"""Swarm's defaults, which describe weave's updates too."""


def list_unknown_keys(service: Model) -> list[str]:
    """Return the keys of a rendered service that weave does not know. An extension has no effect, so it is known."""
    return sorted(key for key in service.keys() - SERVICE_KEYS if not key.startswith("x-"))


def list_ignored_options(project: Project) -> Iterator[str]:
    """Describe each part of a project that has no effect, or another effect than in Compose or Swarm."""
    for key in sorted(project.model.keys() - _TOP_LEVEL_KEYS):
        if not key.startswith("x-"):
            yield f"the top-level key `{key}` is not deployed, because weave does not know it"
    for name in sorted(project.services.keys() - project.unlisted):
        for option, reason in _list_ignored_in_service(project.services[name]):
            yield f"services.{name}.{option} is ignored: {reason}"


def _list_ignored_in_service(service: Model) -> Iterator[tuple[str, str]]:
    deploy = service.get("deploy", {})
    for key, value in deploy.get("update_config", {}).items():
        if key not in ("order", "monitor") and value != _UPDATE_DEFAULTS.get(key):
            yield f"deploy.update_config.{key}", "weave replaces one container after another, and stops at a failure"
    if "rollback_config" in deploy:
        yield "deploy.rollback_config", "a rollback replaces containers as an update does"
    if "placement" in deploy:
        yield "deploy.placement", "x-weave.hosts places the services"
    if deploy.get("mode", "replicated") != "replicated":
        yield "deploy.mode", "x-weave.hosts places the services"
    if deploy.get("endpoint_mode", "dnsrr") != "dnsrr":
        yield "deploy.endpoint_mode", "the label weave.service gives a service a VIP"
    policy = service.get("pull_policy", "build")
    if "build" in service and policy not in ("build", "never"):
        yield "pull_policy", "`up` builds the image, and `up --no-build` pulls it"
    elif policy in ("daily", "weekly", "refresh") or policy.startswith("every_"):
        yield "pull_policy's interval", "each `up` pulls the image"
