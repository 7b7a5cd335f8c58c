"""An API server that stores objects of any kind, with versions, conflicts, status subresources and watches."""

import json
import re
from copy import deepcopy

import trio

from tests.unit.kube.server import Reply

PATH = re.compile(r"/(?:api|apis/[^/]+)/[^/]+(?:/namespaces/([^/]+))?/([^/]+)(?:/([^/]+))?(/status)?")


class ApiServer:
    def __init__(self):
        self.objects = {}
        """The objects by (plural, namespace, name)."""
        self.is_down = False
        self.writes = 0
        """The number of accepted write requests."""
        self._log = []
        self._changed = trio.Event()

    def get(self, plural, name, namespace="shop"):
        return self.objects.get((plural, namespace, name))

    def put(self, plural, value):
        meta = value["metadata"]
        meta["resourceVersion"] = str(len(self._log) + 2)
        self.objects[plural, meta.get("namespace"), meta["name"]] = value
        self._notify(plural, "MODIFIED", value)
        return value

    def delete(self, plural, name, namespace="shop"):
        value = self.objects.pop((plural, namespace, name))
        value["metadata"]["resourceVersion"] = str(len(self._log) + 2)
        self._notify(plural, "DELETED", value)

    def _notify(self, plural, kind, value):
        self._log.append((plural, json.dumps({"type": kind, "object": value}).encode() + b"\n"))
        self._changed.set()
        self._changed = trio.Event()

    async def __call__(self, request):
        if self.is_down:
            return Reply(503, {})
        if request.path == "/apis/discovery.k8s.io":
            return Reply(value={"versions": [{"version": "v1"}]})
        namespace, plural, name, status = PATH.fullmatch(request.path).groups()
        if "watch" in request.query:
            start = int(request.query["resourceVersion"]) - 1
            while not (lines := tuple(line for kind, line in self._log[start:] if kind == plural)):
                await self._changed.wait()
            return Reply(pieces=lines)
        if request.method == "GET":
            return Reply(
                value={
                    "metadata": {"resourceVersion": str(len(self._log) + 1)},
                    "items": [value for key, value in self.objects.items() if key[0] == plural],
                }
            )
        reply = self._write(request, plural, namespace, name or request.json["metadata"]["name"], status)
        self.writes += reply.status == 200
        return reply

    def _write(self, request, plural, namespace, name, status):
        present = self.get(plural, name, namespace)
        if request.method == "POST":
            if request.json["metadata"]["labels"].keys() & {"not a label"}:
                return Reply(422, {"message": "invalid label"})
            return Reply(409, {}) if present else Reply(value=self.put(plural, request.json))
        if present is None:
            return Reply(404, {})
        if request.method == "DELETE":
            self.delete(plural, name, namespace)
            return Reply(value={})
        if request.json["metadata"]["resourceVersion"] != present["metadata"]["resourceVersion"]:
            return Reply(409, {})
        rest, with_status = (deepcopy(present), request.json) if status else (request.json, present)
        return Reply(value=self.put(plural, {**rest, "status": with_status.get("status")}))
