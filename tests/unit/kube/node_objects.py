"""Build Node objects."""


def node(name, *addresses, conditions=()):
    return {
        "metadata": {"name": name},
        "status": {
            "addresses": [{"type": kind, "address": address} for kind, address in addresses],
            "conditions": list(conditions),
        },
    }
