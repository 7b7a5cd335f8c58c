"""The service account that removes the stub zone from CoreDNS when weave is uninstalled.

`kubectl delete -f weave.yaml` deletes weave's service account and roles before the pods terminate. So the agents create
a second account in advance, which is not in the manifest and has only the permissions for the cleanup:

    Role weave-net-cleanup  <──owns──  RoleBinding, ServiceAccount of the same name

The account's last request deletes the role, and Kubernetes garbage-collects the role's dependents. RBAC prevents
privilege escalation, so the permission to create roles gives the agents no further access.
"""

from collections.abc import Mapping
from contextlib import suppress

import trio

from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.failure import CONFLICT, ApiFailure
from weave.kube.names.stub_zone import CONFIGURATIONS, CUSTOM, DAEMON_SET_NAME, NAMESPACE
from weave.kube.resource import ROLE_BINDINGS, ROLES, SERVICE_ACCOUNTS, ApiResource, as_mapping, as_text, metadata

NAME = "weave-net-cleanup"
RULES = (
    {
        "apiGroups": [""],
        "resources": ["configmaps"],
        "resourceNames": [*CONFIGURATIONS, CUSTOM],
        "verbs": ["get", "update"],
    },
    {"apiGroups": ["apps"], "resources": ["daemonsets"], "resourceNames": [DAEMON_SET_NAME], "verbs": ["get"]},
    {"apiGroups": [ROLES.group], "resources": [ROLES.plural], "resourceNames": [NAME], "verbs": ["delete"]},
)


class UninstallServiceAccount:
    """The ServiceAccount that removes the stub zone on uninstall. Its token is renewed before it expires."""

    def __init__(self, client: KubeClient, namespace: str) -> None:
        """Prepare the ServiceAccount that removes the stub zone on uninstall, without creating the account yet.

        `namespace` is the namespace in which weave runs.
        """
        self._client = client
        self._is_in_supported_namespace = namespace == NAMESPACE
        self._token = ""
        self._renew_token_at = 0.0

    @property
    def client(self) -> KubeClient | None:
        """Return a client that authenticates as this account; None if there is no token."""
        return self._client.with_token(self._token) if self._token else None

    async def create_or_renew(self) -> None:
        """Create the ServiceAccount that removes the stub zone on uninstall, and its role, if they are missing.

        Renew the account's token when due.
        """
        if not self._is_in_supported_namespace or trio.current_time() < self._renew_token_at:
            return
        role = await self._create_if_missing(ROLES, {"rules": RULES})
        owner = {
            "apiVersion": f"{ROLES.group}/{ROLES.version}",
            "kind": ROLES.kind,
            "name": NAME,
            "uid": as_text(metadata(role).get("uid")),
        }
        await self._create_if_missing(SERVICE_ACCOUNTS, {"automountServiceAccountToken": False}, owner)
        await self._create_if_missing(
            ROLE_BINDINGS,
            {
                "roleRef": {"apiGroup": ROLES.group, "kind": ROLES.kind, "name": NAME},
                "subjects": [{"kind": SERVICE_ACCOUNTS.kind, "name": NAME, "namespace": NAMESPACE}],
            },
            owner,
        )
        response = await self._client.create(
            SERVICE_ACCOUNTS.path(NAMESPACE, NAME, "token"),
            {
                "apiVersion": "authentication.k8s.io/v1",
                "kind": "TokenRequest",
                "spec": {"expirationSeconds": limits.CLEANUP_TOKEN_S},
            },
        )
        self._token = as_text(as_mapping(response.get("status")).get("token"))
        self._renew_token_at = trio.current_time() + limits.CLEANUP_RENEWAL_S

    async def delete(self) -> None:
        """Delete the cleanup ServiceAccount, authenticating with that account's token if available."""
        with suppress(ApiFailure):  # the account does not exist, or another agent deleted it
            await (self.client or self._client).delete(ROLES.path(NAMESPACE, NAME))

    async def _create_if_missing(
        self, kind: ApiResource, content: Mapping[str, object], owner: Mapping[str, object] | None = None
    ) -> Mapping[str, object]:
        """Create a Kubernetes object and return it. An object that already exists is left unchanged."""
        meta = {
            "name": NAME,
            "namespace": NAMESPACE,
            "labels": {"name": "weave-net"},
            **({"ownerReferences": [owner]} if owner else {}),
        }
        group = f"{kind.group}/{kind.version}" if kind.group else kind.version
        try:
            return await self._client.create(
                kind.path(NAMESPACE), {"apiVersion": group, "kind": kind.kind, "metadata": meta, **content}
            )
        except ApiFailure as failure:
            if failure.status != CONFLICT:
                raise
        return {} if owner else await self._client.get(kind.path(NAMESPACE, NAME))
