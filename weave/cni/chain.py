"""Parse a CNI network configuration (one plugin or a plugin chain), and build the input of each plugin. No I/O.

For a container's secondary interfaces, the router calls CNI plugins as a container runtime would. The input of each
plugin consists of its own configuration, the network's name and CNI version, the values for the capabilities that the
plugin declares, and the result of the previous plugin.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.cni.netconf import check_network_name, check_plugin_name
from weave.cni.reading import JsonFields, invalid_config_error
from weave.cni.versions import require_command_support

MAX_PLUGINS = 16
MAX_CONFIGURATION_BYTES = 16 * 1024
"""The size limit for one network configuration. Typical configurations are under 1 KiB."""
BY_ARGUMENT = ("ips", "mac")
"""Capabilities that common plugins also take from `args.cni`, without declaring them."""
Values = Mapping[str, object]


@dataclass(frozen=True, slots=True)
class PluginChain:
    """The configuration of a network: its plugins in the order in which ADD calls them."""

    name: str
    cni_version: str
    """The `cniVersion`; if empty, the plugins assume the oldest version."""
    plugins: tuple[Values, ...] = field(hash=False)
    allows_cni_check: bool = True
    """False if the configuration says `disableCheck`."""

    @property
    def to_conflist(self) -> dict[str, object]:
        """Serialise the chain as a CNI network configuration list (conflist)."""
        version = {"cniVersion": self.cni_version} if self.cni_version else {}
        return {
            **version,
            "name": self.name,
            "plugins": list(self.plugins),
            **({} if self.allows_cni_check else {"disableCheck": True}),
        }

    def has_capability(self, capability: str) -> bool:
        """Return whether a plugin declares a capability."""
        return any(_declares_capability(plugin, capability) for plugin in self.plugins)


def read_plugin_chain(root: JsonFields, default_name: str = "") -> PluginChain:
    """Parse a single-plugin configuration or a plugin list; raise `CniError` if it is invalid.

    `default_name` is the network's name if the configuration has none.
    """
    if len(json.dumps(root.values)) > MAX_CONFIGURATION_BYTES:
        raise invalid_config_error(f"the CNI configuration exceeds the limit of {MAX_CONFIGURATION_BYTES} bytes")
    version = root.get_string("cniVersion")
    if version:
        require_command_support(version, "ADD")
    listed = root.get_objects("plugins", MAX_PLUGINS) if root.has("plugins") else [root]
    if not listed:
        raise invalid_config_error("the 'plugins' list of the CNI configuration is empty")
    for plugin in listed:
        check_plugin_name(plugin.get_string("type"), plugin.key_path("type"))
        plugin.get_object("capabilities")
        plugin.get_object("args").get_object("cni")
    return PluginChain(
        check_network_name(root.get_string("name") or default_name),
        version,
        tuple(plugin.values for plugin in listed),
        allows_cni_check=not root.get_bool("disableCheck"),
    )


def build_plugin_stdin(
    chain: PluginChain, plugin: Values, capabilities: Values, args: Values, previous_result: Values | None
) -> bytes:
    """Build the JSON configuration that one CNI plugin reads from standard input.

    `capabilities` holds the requested values, such as IPs or a MAC. A value goes into `runtimeConfig` if this plugin
    declares the capability. If no plugin of the chain declares `ips` or `mac`, that value goes into `args.cni` instead.
    The entries of `args` always go into `args.cni`.
    """
    conf: dict[str, object] = {**plugin, "name": chain.name}
    if chain.cni_version:
        conf["cniVersion"] = chain.cni_version
    declared = {key: value for key, value in capabilities.items() if _declares_capability(plugin, key)}
    if declared:
        conf["runtimeConfig"] = declared
    undeclared = {
        key: capabilities[key] for key in BY_ARGUMENT if key in capabilities and not chain.has_capability(key)
    }
    if args or undeclared:
        given = JsonFields(plugin).get_object("args")
        conf["args"] = {**given.values, "cni": {**given.get_object("cni").values, **undeclared, **args}}
    if previous_result is not None:
        conf["prevResult"] = previous_result
    return json.dumps(conf).encode()


def _declares_capability(plugin: Values, capability: str) -> bool:
    return JsonFields(plugin).get_object("capabilities").values.get(capability) is True
