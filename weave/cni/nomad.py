"""Derive the labels and DNS names of a Nomad allocation from `CNI_ARGS`. No I/O.

Nomad allows any text as a job ID or group name. Such text never fails an attach: the label or name is omitted.
"""

import re
from collections.abc import Mapping

from weave.model.containers.labels import DEFAULT_NAMESPACE, NOMAD_GROUP, NOMAD_JOB, NOMAD_NAMESPACE, is_label_value

_LABEL_BY_ARG = {"NOMAD_NAMESPACE": NOMAD_NAMESPACE, "NOMAD_JOB_ID": NOMAD_JOB, "NOMAD_GROUP_NAME": NOMAD_GROUP}
_CHILD_JOB_SUFFIX = re.compile(r"/(periodic|dispatch)-[^/]*")
"""What Nomad appends to the ID of a periodic or parameterized job for each run."""


def allocation_labels(cni_args: Mapping[str, str]) -> dict[str, str]:
    """Return the labels of an allocation's namespace, job and group. A child job gets the ID of its parent."""
    labels = {label: _CHILD_JOB_SUFFIX.sub("", cni_args.get(arg, "")) for arg, label in _LABEL_BY_ARG.items()}
    return {label: value for label, value in labels.items() if value and is_label_value(value)}


def group_names(cni_args: Mapping[str, str]) -> tuple[str, ...]:
    """Return GROUP.JOB.NAMESPACE, and in the default namespace also GROUP.JOB. The caller must validate the names."""
    labels = allocation_labels(cni_args)
    if len(labels) < len(_LABEL_BY_ARG):
        return ()
    short = f"{labels[NOMAD_GROUP]}.{labels[NOMAD_JOB]}"
    full = f"{short}.{labels[NOMAD_NAMESPACE]}"
    is_ambiguous = short.count(".") > 1  # it would be the full name of a group in another namespace
    return (short, full) if labels[NOMAD_NAMESPACE] == DEFAULT_NAMESPACE and not is_ambiguous else (full,)
