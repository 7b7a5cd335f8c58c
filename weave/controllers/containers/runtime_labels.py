"""Select the labels of Docker and Podman containers that their attachments carry, and report the ignored labels."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import PurePosixPath

from weave.api.diagnosis.findings import THIS_HOST, ContainerRef, Finding
from weave.api.diagnosis.ignored_labels import find_ignored_keys, ignored_label_finding, mark_unusable_labels
from weave.api.monitoring.workloads import identify_workload
from weave.api.text.ids import short_id
from weave.api.traffic.services import LABEL, ONE_OFF_LABEL
from weave.api.traffic.via import FORWARDER_LABEL
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.model.containers.labels import (
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    HAS_VOLUME,
    LABELS_UNKNOWN,
    MAX_LABELS,
    TRAEFIK_CONFIG_PREFIXES,
    Labels,
    compose_service_of,
    is_label_key,
    is_label_value,
)
from weave.model.containers.policy_labels import encode_policy_labels
from weave.model.containers.withheld_labels import MAX_TRAEFIK_LABELS, traefik_keys

LABELS_OF_TOOLS = ("com.docker.", "desktop.docker.", "org.opencontainers.", *TRAEFIK_CONFIG_PREFIXES)
SYSTEM_PATHS = ("/dev", "/proc", "/run", "/sys", "/var/run", "/etc/localtime", "/etc/timezone")
"""The paths in a container at which a mount stores no data of the application."""


def labels_for_policy_selectors(labels: Labels) -> dict[str, str]:
    """Return the labels of an attachment, including those that stay on its host (`withheld_labels`)."""
    traefik = {key: labels[key] for key in sorted(traefik_keys(labels)) if is_label_value(labels[key])}
    if len(traefik) > MAX_TRAEFIK_LABELS:
        labels, traefik = {**labels, LABELS_UNKNOWN: "true"}, {}
    return _select_public_labels(labels) | traefik | mark_unusable_labels(labels)


def _select_public_labels(labels: Labels) -> dict[str, str]:
    """Return the labels that are always gossiped. Omit the labels that Docker's tools add.

    Of the label `weave.service`, only the first word (the service name) is kept. The label of a one-off container is
    kept too, so that services can exclude the container. So are the Compose project and service, which identify the
    workload. The project is a policy namespace, so a container whose own labels leave no room for the two is marked
    with `LABELS_UNKNOWN`, and policies fail closed for it.
    """
    name = "".join(labels.get(LABEL, "").split()[:1])
    labels = encode_policy_labels({**labels, LABEL: name} if name else labels)
    one_off = {ONE_OFF_LABEL: "True"} if labels.get(ONE_OFF_LABEL) == "True" else {}
    valid = {key: value for key, value in labels.items() if is_label_key(key) and is_label_value(value)}
    valid.pop(FORWARDER_LABEL, None)  # an image must not become a backend of a service with --via
    workload = {key: valid.pop(key) for key in (COMPOSE_PROJECT, COMPOSE_SERVICE) if key in valid}
    volume = {HAS_VOLUME: valid.pop(HAS_VOLUME)} if HAS_VOLUME in valid else {}
    selected = one_off | {key: value for key, value in valid.items() if not key.lower().startswith(LABELS_OF_TOOLS)}
    if len(selected) > MAX_LABELS:
        return selected  # the caller refuses the container
    for complete in (selected | workload | volume, selected | workload):
        if len(complete) <= MAX_LABELS:
            return complete
    weave_labels_first = sorted(selected.items(), key=lambda label: (not label[0].startswith("weave."), label))
    return dict(weave_labels_first[: MAX_LABELS - 1]) | {LABELS_UNKNOWN: "true"}


def with_volume_label(labels: Labels, writable_mounts: Iterable[str]) -> Labels:
    """Add the label `HAS_VOLUME` to a Compose container that has a writable volume or bind mount at a data path."""
    has_volume = any(
        not path.endswith(".sock") and not any(map(PurePosixPath(path).is_relative_to, SYSTEM_PATHS))
        for path in writable_mounts
    )
    return {**labels, HAS_VOLUME: "true"} if has_volume and compose_service_of(labels) else labels


def build_ignored_label_component(containers: AttachmentManager) -> Component:
    """Return the component that reports the ignored labels of attached containers, also to a check on another host."""

    def list_findings() -> Iterator[Finding]:
        for container, attachment in {row.container: row for row in containers.attachments()}.items():
            if ignored := find_ignored_keys({**attachment.labels, **attachment.withheld_labels}):
                names = {fqdn.partition(".")[0] for fqdn in attachment.fqdns} - {short_id(container)}
                name = identify_workload(container, sorted(names), attachment.labels).container_name
                for key in ignored:
                    yield replace(ignored_label_finding(THIS_HOST, name, key), container=ContainerRef(container, name))

    return Component(name="ignored labels", warnings=list_findings, check=CheckInputs(findings=list_findings))
