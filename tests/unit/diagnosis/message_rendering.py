"""Render the English text of a message."""

from collections.abc import Mapping

from weave.api.diagnosis.findings import FindingType

RENDER = FindingType._render_templates


class Zeros(dict[str, object]):
    """Supplies 0 for every field of a template."""

    def __missing__(self, _: str) -> int:
        return 0


def english(finding_type: FindingType, fields: Mapping[str, object]) -> list[str]:
    return list(RENDER(finding_type, Zeros(fields)))
