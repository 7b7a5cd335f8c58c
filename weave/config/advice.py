"""Add the `weave config` command to a message that advises a router option, on an installed host.

A message names only the option, because the router may be a service, a pod or a container. The hint is added where
the message is displayed.
"""

import re

from weave.config.options import argparse_actions_by_option
from weave.system.router_command import SERVICE, start_command

_OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]*")
_NOT_ADVISED = ("--socket", "--state-dir", "--password", "--wipe", "--help", "--version")
"""The service sets these options itself, or cannot store them."""
_CLUSTER_OPTIONS = "cluster-name network-range cluster-peer"
_UNSET_TOGETHER = {"cluster-name": _CLUSTER_OPTIONS, "network-range": _CLUSTER_OPTIONS}
"""The router refuses to start if only one of these options is unset."""


def config_command_hint(message: str, socket_path: str) -> str:
    """Return a sentence with the `weave config` command for the first router option that a message names.

    Return an empty string if the message names no option, or if the router at `socket_path` is not the service.
    """
    if start_command(socket_path) != SERVICE:
        return ""
    actions = argparse_actions_by_option()
    option = next((name for name in _OPTION.findall(message) if name in actions and name not in _NOT_ADVISED), None)
    if option is None:
        return ""
    name = option.removeprefix("--")
    value = "" if actions[option].nargs == 0 else f" {actions[option].metavar or 'VALUE'}"
    unset = _UNSET_TOGETHER.get(name, name)
    return f"To change the router's {option}, run `weave config set {name}{value}` or `weave config unset {unset}`."
