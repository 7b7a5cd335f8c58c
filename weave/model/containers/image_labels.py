"""Find the labels that a container only inherits from its image, and that decide its policy namespace. No I/O.

Docker and Podman merge an image's labels into the container's. So a label with the image's value counts as inherited.
"""

from weave.model.containers.labels import (
    COMPOSE_PREFIX,
    COMPOSE_PROJECT,
    NAMESPACE,
    POD_NAMESPACE,
    Labels,
    compose_service_of,
)


def list_namespace_keys(labels: Labels, *, is_from_compose: bool) -> list[str]:
    """Return the keys of the namespace labels that may come from the image, in order of precedence."""
    keys = (POD_NAMESPACE, NAMESPACE) if is_from_compose else (POD_NAMESPACE, NAMESPACE, COMPOSE_PROJECT)
    return [key for key in keys if labels.get(key)]


def has_own_compose_labels(labels: Labels, image_labels: Labels) -> bool:
    """Return whether Compose has created a container. Compose also puts its project on the images that it builds."""
    return any(key.startswith(COMPOSE_PREFIX) and image_labels.get(key) != value for key, value in labels.items())


def has_compose_name(labels: Labels, container_name: str) -> bool:
    """Return whether a container is named `PROJECT-SERVICE-NUMBER` after its labels."""
    service = compose_service_of(labels)
    prefix, _, number = container_name.rpartition("-")
    return service is not None and prefix == "-".join(service) and number.isdecimal()


def find_inherited_namespace_keys(labels: Labels, image_labels: Labels, *, is_from_compose: bool) -> tuple[str, ...]:
    """Return the keys of the namespace labels that come from the image. `is_from_compose` is false if unknown."""
    keys = list_namespace_keys(labels, is_from_compose=is_from_compose or has_own_compose_labels(labels, image_labels))
    return tuple(key for key in keys if image_labels.get(key) == labels[key])
