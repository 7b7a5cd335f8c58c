"""Name an image by its content, and write that name into a release. No I/O.

Image IDs cannot identify content: an unchanged rebuild gets a new ID, and Docker's two image stores differ.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from weave.deployer.compose.project import Model
from weave.deployer.compose.release import PIN_KEY, Release
from weave.deployer.compose.state import HostState, Image, list_declared_volumes

_CONFIG_KEYS = (
    *("Cmd", "Entrypoint", "Env", "ExposedPorts", "Healthcheck"),
    *("Labels", "StopSignal", "User", "Volumes", "WorkingDir"),
)
"""What a container gets from its image. The other keys of `Config` depend on Docker's version and store."""
_REFERENCE = re.compile(r"(?:(?:index\.)?docker\.io/)?(?:library/(?!.*/))?(.*?)(?::([^/:@]+))?(@.*)?", re.DOTALL)
_IMAGE_ID = re.compile("sha256|[0-9a-f]{64}")


class Pin(NamedTuple):
    """The content that a release has for an image's name."""

    tag: str
    name: str
    """The service's `image`, in canonical form."""
    digest: str = ""
    """The reference under which a registry may have the content."""
    is_built: bool = False

    @property
    def content(self) -> str:
        """Return the `Image.content`."""
        return self.tag.rpartition(".")[2]


def canonicalize(reference: str) -> str:
    """Return a reference as `docker image inspect` lists it, such as `nginx:latest` or `nginx@sha256:...`."""
    repository, tag, digest = _split(reference)
    return repository + (digest or f":{tag}")


def _split(reference: str) -> tuple[str, str, str]:
    match = _REFERENCE.fullmatch(reference)
    assert match is not None
    return match[1], match[2] or "latest", match[3] or ""


def parse_image(row: Model) -> Image:
    """Parse the output of `docker image inspect`."""
    config, layers = row.get("Config") or {}, row.get("RootFS", {}).get("Layers") or []
    settings = [config.get(key) or None for key in _CONFIG_KEYS]
    identity = [row.get("Architecture"), layers, settings] if layers else [row["Id"]]
    return Image(
        id=row["Id"],
        volumes=list_declared_volumes(config),
        content=hashlib.sha256(json.dumps(identity, sort_keys=True).encode()).hexdigest()[:16],
        layers=tuple(layers),
        references=(*(row.get("RepoTags") or ()), *(row.get("RepoDigests") or ())),
        healthcheck=_parse_healthcheck(config.get("Healthcheck") or {}) if layers else None,
    )


def _parse_healthcheck(check: Model) -> Model:
    keys = {"Interval": "interval", "StartPeriod": "start_period", "StartInterval": "start_interval"}
    durations = {key: f"{check[field] // 1_000_000}ms" for field, key in keys.items() if check.get(field)}
    return durations | ({"test": check["Test"]} if check.get("Test") else {})


def unify_images(states: Mapping[str, HostState]) -> dict[str, dict[str, Image]]:
    """Return each host's images, with one content for all that share a pin or a registry digest.

    The containerd store of Docker 28 hides the layers and the configuration of an image for which it has reused
    unpacked layers, as after a partial load. Such an image takes its volumes from its containers.
    """
    contents: dict[tuple[str, str], str] = {}
    for state in states.values():
        services = (service for release in state.releases.values() for service in release.services.values())
        for pin in filter(None, map(read_pin, services)):
            contents |= {(state.platform, reference): pin.content for reference in (pin.tag, pin.digest)}

    def unify(state: HostState, image: Image) -> Image:
        keys = [(state.platform, reference) for reference in image.references]
        content = next((contents[key] for key in keys if key in contents), image.content)
        contents.update({key: content for key in keys if "@" in key[1] and key not in contents})
        containers = () if image.layers else state.containers
        declared = [container.declared_volumes for container in containers if container.image_id == image.id]
        volumes = frozenset.intersection(*declared) if declared else frozenset()
        return image._replace(content=content, volumes=image.volumes | volumes)

    return {
        host: {reference: unify(state, image) for reference, image in state.images.items()}
        for host, state in states.items()
    }


def make_pin(project: str, name: str, image: Image, *, is_built: bool = False) -> Pin:
    """Return a pin such as `postgres:17.weave.shop.0123456789abcdef`. A tag has at most 128 characters."""
    repository, tag, _ = _split(name)
    digests = [] if is_built else [other for other in image.references if other.startswith(f"{repository}@")]
    if _IMAGE_ID.fullmatch(repository):
        repository = "image"
    return Pin(
        f"{repository}:{tag[:40]}.weave.{project[:64]}.{image.content}", name, min(digests, default=""), is_built
    )


def read_pin(service: Model) -> Pin | None:
    """Return the pin of a release's service."""
    if (source := service.get(PIN_KEY)) is None:
        return None
    return Pin(service["image"], source["name"], source["digest"], source["is_built"])


def read_pull_policy(service: Model) -> str | None:
    """Return the operator's `pull_policy` of a release's service."""
    policy: str | None = service.get(PIN_KEY, service).get("pull_policy")
    return policy


def with_pins(release: Release, pins: Mapping[str, Pin]) -> Release:
    """Return a release in which some services have these pins. No registry has a pin, so Compose must not pull."""
    services = dict(release.services)
    for name, pin in pins.items():
        policy = read_pull_policy(services[name])
        source = {"name": pin.name, "digest": pin.digest, "is_built": pin.is_built, "pull_policy": policy}
        # A hook has no pull policy of its own, so Compose would not pull a hook's other image either.
        pulls_for_hook = policy != "never" and any("image" in hook for hook in services[name].get("pre_start", ()))
        pinned = {"image": pin.tag, "pull_policy": "missing" if pulls_for_hook else "never", PIN_KEY: source}
        services[name] = {**services[name], **pinned}
    return replace(release, model={**release.model, "services": services})


def without_pins(release: Release) -> Model:
    """Return the Compose file for `docker compose pull`, which has the operator's names of the pulled images."""
    services = dict(release.services)
    for name, service in release.services.items():
        if (pin := read_pin(service)) and not pin.is_built:
            original = {**service, "image": pin.name, "pull_policy": read_pull_policy(service)}
            services[name] = {key: value for key, value in original.items() if value is not None}
    return {**release.model, "services": services}


def as_adopted(release: Release, state: HostState) -> Release:
    """Return a release with the image names of its adopted containers, because Compose's hash covers that name."""
    services = dict(release.services)
    for name, service in release.services.items():
        images = {container.image for container in state.containers_of(name)}
        if (pin := read_pin(service)) and set(map(canonicalize, images)) == {pin.name}:
            services[name] = {**service, "image": min(images)}
    return replace(release, model={**release.model, "services": services})
