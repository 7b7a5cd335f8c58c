"""Load the API server's address and the credentials, from the pod's service account or from a kubeconfig.

This module does not use the network. It rejects a kubeconfig with a credential plugin (`exec`, `auth-provider`),
because an agent on a node has a service account.
"""

import base64
import binascii
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from weave.errors import LocalError
from weave.kube.resource import as_list, as_mapping, as_text
from weave.model.addresses import join_host_port
from weave.system.text_files import read_file

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
MAX_FILE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class ApiConfig:
    """The address of one API server and the credentials for it.

    The field names are also keys of the control API and of the journal of a policy change.
    """

    server: str
    """`https://HOST:PORT`, without a trailing slash."""
    authority: str | None
    """The CA certificates in PEM; None selects the system trust store."""
    token_file: Path | None = None
    """The token file is reloaded when it changes, because a service account token expires after an hour."""
    token: str = field(default="", repr=False)
    certificate: str = field(default="", repr=False)
    """The client certificate in PEM; set together with `key`."""
    key: str = field(default="", repr=False)
    server_name: str | None = None
    """The name in the server's certificate, if it differs from the host name."""
    ca_file: Path | None = None
    """The file that contains `authority`; it is reloaded when it changes."""


def discover_config(environ: Mapping[str, str], kubeconfig: Path | None = None) -> ApiConfig:
    """Return the configuration from the kubeconfig if there is one, otherwise the in-cluster configuration."""
    named = kubeconfig or (Path(environ["KUBECONFIG"]) if environ.get("KUBECONFIG") else None)
    if named is not None:
        return parse_kubeconfig(_read_text_file(named), named.parent)
    return in_cluster_config(environ)


def in_cluster_config(environ: Mapping[str, str], account: Path = SERVICE_ACCOUNT) -> ApiConfig:
    """Return the configuration that Kubernetes provides in every pod."""
    host = environ.get("KUBERNETES_SERVICE_HOST", "")
    port = environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise LocalError("KUBERNETES_SERVICE_HOST is not set, so this process is not in a pod; use --kubeconfig FILE")
    authority = account / "ca.crt"
    server = f"https://{join_host_port(host, int(port))}"
    return ApiConfig(server, _read_text_file(authority), account / "token", ca_file=authority)


def parse_kubeconfig(content: str, directory: Path, context: str | None = None) -> ApiConfig:
    """Return the configuration of a kubeconfig context; the default is the current context."""
    import yaml  # a pod has no kubeconfig

    try:
        document = as_mapping(yaml.safe_load(content))
    except yaml.YAMLError as exc:
        raise LocalError(f"the kubeconfig is not valid YAML: {exc}") from exc
    chosen = _find_named_entry(document, "contexts", "context", context or as_text(document.get("current-context")))
    cluster = _find_named_entry(document, "clusters", "cluster", as_text(chosen.get("cluster")))
    user = _find_named_entry(document, "users", "user", as_text(chosen.get("user")))
    server = as_text(cluster.get("server")).rstrip("/")
    if not server.startswith("https://"):
        raise LocalError(f"the kubeconfig's server {server!r} must start with https://")
    if not server.isascii():
        raise LocalError(f"the kubeconfig's server {server!r} is not ASCII; write the host name in Punycode")
    if cluster.get("insecure-skip-tls-verify"):
        raise LocalError(
            "the kubeconfig has insecure-skip-tls-verify, which is not supported; use certificate-authority instead"
        )
    if "exec" in user or "auth-provider" in user:
        raise LocalError(
            "the kubeconfig uses a credential plugin, which is not supported; use a kubeconfig with a "
            "token or a certificate"
        )
    token_file = as_text(user.get("tokenFile"))
    certificate, key = (
        _read_kubeconfig_pem(user, name, directory) or "" for name in ("client-certificate", "client-key")
    )
    if bool(certificate) != bool(key):
        raise LocalError("the kubeconfig has a client certificate without a key, or a key without a certificate")
    authority = as_text(cluster.get("certificate-authority")) if not cluster.get("certificate-authority-data") else ""
    return ApiConfig(
        server,
        _read_kubeconfig_pem(cluster, "certificate-authority", directory),
        directory / token_file if token_file else None,
        as_text(user.get("token")),
        certificate,
        key,
        as_text(cluster.get("tls-server-name")) or None,
        directory / authority if authority else None,
    )


def _find_named_entry(document: Mapping[str, object], section: str, kind: str, name: str) -> Mapping[str, object]:
    for entry in as_list(document.get(section)):
        if as_mapping(entry).get("name") == name and name:
            return as_mapping(as_mapping(entry).get(kind))
    raise LocalError(f"the kubeconfig has no {kind} {name!r}")


def _read_kubeconfig_pem(section: Mapping[str, object], name: str, directory: Path) -> str | None:
    """Return PEM data from the kubeconfig, or from the file that the kubeconfig refers to."""
    inline = as_text(section.get(f"{name}-data"))
    if inline:
        try:
            return base64.b64decode(inline, validate=True).decode("ascii")
        except (binascii.Error, UnicodeDecodeError) as exc:
            raise LocalError(f"{name}-data of the kubeconfig is not base64-encoded PEM") from exc
    path = as_text(section.get(name))
    return _read_text_file(directory / path) if path else None


def _read_text_file(path: Path) -> str:
    try:
        return read_file(path, MAX_FILE_BYTES, allow_pipe=True).decode("utf-8", "replace")
    except OSError as exc:
        raise LocalError(f"cannot read {path}: {exc.strerror}") from exc
