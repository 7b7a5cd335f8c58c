"""The default socket paths and the option values that several programs share."""

DEFAULT_SOCKET = "/run/weave/weave.sock"
"""The socket path of the router's control API."""
DEFAULT_STATE_DIR = "/var/lib/weave"
NPC_SOCKET_NAME = "npc.sock"
"""The router expects the socket of weave-npc in the directory of its own socket."""
DEFAULT_NPC_SOCKET = f"/run/weave/{NPC_SOCKET_NAME}"
"""The path of the policy controller's status socket."""
LOG_LEVELS = ("debug", "info", "warning", "error")
DEFAULT_BGP_HOLD_TIME_S = 30
"""The hold time limits how long traffic to a failed host is black-holed. RFC 4271 suggests 90 s."""
MAX_PORT = 65535
LOG_LINK_NAME = "last-log"
"""A symlink beside the router's socket to a log file in an unusual place, so that `weave logs` finds the file."""
RESET_NOTICE_NAME = "reset-notice"
"""The file beside the control socket that says what `weave reset` has kept on purpose."""
UI_REDIRECT_NAME = "ui.html"
"""The file beside the control socket from which a browser reads the URL of `weave ui`."""
RESET_ERROR_NAME = "reset-error"
"""A file beside the router's socket, in which an exiting router reports an incomplete cleanup to `weave reset`."""
NPC_FILES_NAME = "npc.files"
"""A file in the state directory, in which weave-npc records the names of the policy files in force."""
SERVICE_OWNER_PREFIX = "weave:service/"
"""The prefix of the IPAM owner id of a service IP. The service name follows the prefix."""
IMPORT_OWNER_PREFIX = "weave:import/"
"""The prefix of the IPAM owner id of a ClusterSet IP. The key of the service follows the prefix."""
NPC_ACCEPTED_NAME = "npc.accepted"
"""A file in the state directory, in which weave-npc records the last accepted version of the policy files."""
NPC_UNIT = "weave-npc.service"
DEFAULT_POLICY_DIR = "/etc/weave/policy"
"""The policy files of a host whose router uses `DEFAULT_SOCKET`."""
MANIFEST_SUFFIXES = frozenset({".yaml", ".yml", ".json"})
"""The name suffixes of policy files, in lower case."""
EXTERN_OWNER_ID = "weave:extern"
"""The owner of DNS names that belong to no container, as in Weave Net."""
SHARED_OPTIONS = (
    "--ipalloc-range",
    "--ipalloc-default-subnet",
    "--dns-domain",
    "--dns-address",
    "--vxlan-port",
    "--cluster-name",
    "--network-range",
    "--cluster-peer",
)
"""The options that are the same on all hosts of a cluster."""
