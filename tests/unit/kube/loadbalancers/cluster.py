"""An API server with services: versions, conflicts, status patches, watches, events, and the record of addresses."""

import json
import re
from dataclasses import dataclass, field

import trio

from tests.unit.kube.server import Reply
from weave.kube.loadbalancers.record import KEY, decode_allocations

SERVICES = "/api/v1/services"
SERVICE = re.compile(r"/api/v1/namespaces/shop/services/([^/]+)(/status)?")
SLICES = "/apis/discovery.k8s.io/v1/endpointslices"
RECORDS = "/api/v1/namespaces/kube-system/configmaps"
EVENTS = "/api/v1/namespaces/shop/events"


@dataclass
class ServiceCluster:
    version: int = 1
    services: dict = field(default_factory=dict)
    slices: list = field(default_factory=list)
    log: list = field(default_factory=list)
    record: dict | None = None
    events: dict = field(default_factory=dict)
    shown: set = field(default_factory=set)
    """Every status that a client could ever see: service and addresses."""
    before_write: object = None
    """Called before the record is written, as if somebody else were faster."""
    moved: trio.Event = field(default_factory=trio.Event)

    def put(self, value):
        self.version += 1
        value["metadata"]["resourceVersion"] = str(self.version)
        name = value["metadata"]["name"]
        kind = "MODIFIED" if name in self.services else "ADDED"
        self.services[name] = value
        self._notify(kind, value)

    def delete(self, name):
        self.version += 1
        self._notify("DELETED", self.services.pop(name))

    def _notify(self, kind, value):
        self.log.append((self.version, json.dumps({"type": kind, "object": value}).encode() + b"\n"))
        self.moved.set()
        self.moved = trio.Event()

    def addresses(self, name):
        ingress = self.services[name]["status"]["loadBalancer"].get("ingress") or []
        return [each["ip"] for each in ingress]

    @property
    def assigned(self):
        """Return what the record says, by service."""
        return decode_allocations(self.record["data"][KEY]) if self.record else None

    def messages(self, name, reason):
        return [
            event["message"]
            for event in self.events.values()
            if event["involvedObject"]["name"] == name and event["reason"] == reason
        ]

    async def __call__(self, request):
        if request.path == SERVICES:
            if "watch" in request.query:
                return await self._watch(int(request.query["resourceVersion"]))
            return Reply(
                value={"metadata": {"resourceVersion": str(self.version)}, "items": list(self.services.values())}
            )
        if request.path == "/apis/discovery.k8s.io":
            return Reply(value={"versions": [{"version": "v1"}]})
        if request.path == SLICES:
            if "watch" in request.query:
                await trio.sleep_forever()
            return Reply(value={"metadata": {"resourceVersion": "1"}, "items": self.slices})
        if request.path.startswith(RECORDS):
            return self._record(request)
        if request.path == EVENTS:
            if request.json["metadata"]["name"] in self.events:
                return Reply(409, {})
            self.events[request.json["metadata"]["name"]] = request.json
            return Reply(value=request.json)
        return self._service(request)

    async def _watch(self, version):
        while not any(at > version for at, _ in self.log):
            await self.moved.wait()
        return Reply(pieces=tuple(line for at, line in self.log if at > version))

    def _service(self, request):
        found = SERVICE.fullmatch(request.path)
        name, status = found.groups() if found else ("", "")
        if name not in self.services:
            return Reply(404, {})
        if request.method == "PATCH":
            assert status
            found = self.services[name]
            if request.json["metadata"]["resourceVersion"] != found["metadata"]["resourceVersion"]:
                return Reply(409, {})
            changed = json.loads(json.dumps(found))
            changed["status"] = request.json["status"]
            self.put(changed)
            self.shown |= {(name, address) for address in self.addresses(name)}
        return Reply(value=self.services[name])

    def _record(self, request):
        if request.method in ("PUT", "POST") and self.before_write:
            act, self.before_write = self.before_write, None
            act()
        if request.method == "GET":
            return Reply(value=self.record) if self.record else Reply(404, {})
        if request.method == "POST" and self.record is not None:
            return Reply(409, {})
        if request.method == "PUT" and (
            self.record is None
            or request.json["metadata"]["resourceVersion"] != self.record["metadata"]["resourceVersion"]
        ):
            return Reply(409, {})
        self.version += 1
        self.record = request.json
        self.record["metadata"]["resourceVersion"] = str(self.version)
        return Reply(value=self.record)
