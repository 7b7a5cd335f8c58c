"""Connect to the API server with TLS and credentials, and reload the credentials when their files change.

Kubernetes rotates a pod's token every hour, and replaces `ca.crt` when the cluster gets a new CA. Neither change
requires a restart.
"""

import logging
import os
import socket
import ssl
import tempfile
from dataclasses import replace
from pathlib import Path

import httpcore2

from weave.errors import EnvironmentFailure, LocalError
from weave.kube import limits
from weave.kube.config import MAX_FILE_BYTES, ApiConfig
from weave.kube.failure import ApiFailure
from weave.logs import fields
from weave.system.text_files import StatSignature, read_file, stat_signature

log = logging.getLogger("weave.kube")

_SOCKET_OPTIONS = [
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, limits.KEEPALIVE_IDLE_S),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, limits.KEEPALIVE_INTERVAL_S),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, limits.KEEPALIVE_PROBES),
]


class _WatchedFile:
    """A text file that is reloaded when it changes."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._file_signature: StatSignature = ()

    def read_if_changed(self) -> str | None:
        """Return the file's content if the file changed since the last call; raise `OSError` if reading fails."""
        signature = stat_signature(self.path)
        if signature and signature == self._file_signature:
            return None
        content = read_file(self.path, MAX_FILE_BYTES).decode("ascii", "replace")
        self._file_signature = signature
        return content


class Credentials:
    """Provides the bearer token for each request."""

    def __init__(self, config: ApiConfig) -> None:
        self._token_file = None if config.token_file is None else _WatchedFile(config.token_file)
        self._token = config.token

    def headers(self) -> dict[str, str]:
        """Return the Authorization header, or no header if there is no token."""
        if self._token_file is not None:
            try:
                self._set_token(self._token_file.read_if_changed())
            except OSError as exc:
                raise ApiFailure(
                    "reading the service account token", None, f"{self._token_file.path}: {exc.strerror}"
                ) from exc
        return {"Authorization": f"Bearer {self._token}"} if self._token else {}

    def _set_token(self, content: str | None) -> None:
        if content is None:
            return
        token = content.strip()
        if not token.isprintable() or not token.isascii():
            raise ApiFailure("reading the service account token", None, "the file does not contain a token")
        self._token = token


class ApiConnectionPool:
    """The connection pool for the API server; it is replaced when the CA certificate changes."""

    def __init__(self, config: ApiConfig) -> None:
        self._config = config
        self._ca_file = None if config.ca_file is None else _WatchedFile(config.ca_file)
        self._current_pool = _create_pool(config)
        self._previous_pool: httpcore2.AsyncConnectionPool | None = None
        """The pool from before the last change, which may still have requests in flight."""

    async def current(self) -> httpcore2.AsyncConnectionPool:
        """Return the pool for the next request."""
        changed = self._config_with_new_ca()
        if changed is not None:
            await self._replace_pool(changed)
        return self._current_pool

    async def aclose(self) -> None:
        """Close all connections."""
        await self._current_pool.aclose()
        if self._previous_pool is not None:
            await self._previous_pool.aclose()

    def _config_with_new_ca(self) -> ApiConfig | None:
        """Return the configuration with the new CA certificates; None if the CA file is unchanged or unreadable."""
        try:
            authority = None if self._ca_file is None else self._ca_file.read_if_changed()
        except OSError:
            return None
        return None if authority in (None, self._config.authority) else replace(self._config, authority=authority)

    async def _replace_pool(self, config: ApiConfig) -> None:
        try:
            connections = _create_pool(config)
        except LocalError as exc:
            log.warning(
                "cannot load the cluster's new CA certificate; keeping the previous one",
                extra=fields(file=config.ca_file, reason=exc),
            )
            return
        log.info("the cluster's CA certificate changed; reconnecting", extra=fields(file=config.ca_file))
        outdated = self._previous_pool
        self._previous_pool = self._current_pool
        self._config = config
        self._current_pool = connections
        if outdated is not None:
            await outdated.aclose()


def _create_pool(config: ApiConfig) -> httpcore2.AsyncConnectionPool:
    return httpcore2.AsyncConnectionPool(
        ssl_context=_create_tls_context(config),
        max_connections=limits.MAX_CONNECTIONS,
        max_keepalive_connections=limits.MAX_IDLE_CONNECTIONS,
        keepalive_expiry=limits.IDLE_CONNECTION_S,
        socket_options=_SOCKET_OPTIONS,
    )


def _create_tls_context(config: ApiConfig) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cadata=config.authority)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        # Python's default rejects CA certificates without key identifiers, which many clusters have.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if config.certificate:
            _load_certificate(context, config)
    except (ssl.SSLError, ValueError) as exc:
        raise LocalError(f"cannot use the certificates for {config.server}: {exc}") from exc
    return context


def _load_certificate(context: ssl.SSLContext, config: ApiConfig) -> None:
    """Load the client certificate and key through a private temporary file, because OpenSSL only accepts files."""
    descriptor, path = tempfile.mkstemp(prefix="weave-kube-")
    try:
        with os.fdopen(descriptor, "w", encoding="ascii") as file:
            file.write(f"{config.certificate}\n{config.key}\n")
        context.load_cert_chain(path)
    except OSError as exc:
        if isinstance(exc, ssl.SSLError):
            raise
        raise EnvironmentFailure(f"cannot write the client certificate to {path}: {exc.strerror}") from exc
    finally:
        os.unlink(path)
