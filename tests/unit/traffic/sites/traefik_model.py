"""Route a request through a configuration as Traefik does."""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple

from weave.traffic.sites.traefik.rules import Rule, parse_rule

parse_rule_once = cache(parse_rule)
ENTRY_POINTS = ("web", "lan")


class Request(NamedTuple):
    protocol: str
    entry_point: str
    host_name: str = ""
    path: str = ""


def evaluate(rule: Rule, request: Request) -> bool:
    results = (evaluate(operand, request) for operand in rule.operands)
    match rule.operator:
        case "&&":
            return all(results)
        case "||":
            return any(results)
        case "!":
            return not next(results)
        case "pathprefix":
            return request.path.startswith(rule.arguments[0][1:-1])
        case "hostregexp":
            return bool(re.search(rule.arguments[0][1:-1], request.host_name))
    return request.host_name in rule.host_names


def matches(router: Mapping[str, Any], request: Request) -> bool:
    is_on_entry_point = request.entry_point in router.get("entrypoints", ENTRY_POINTS)
    return is_on_entry_point and ("rule" not in router or evaluate(parse_rule_once(router["rule"]), request))


def select_by_priority(routers: Sequence[Any]) -> list[Any]:
    """Return the routers that Traefik may prefer."""
    priorities = [int(router.get("priority", len(router.get("rule", "")))) for router in routers]
    return [router for router, priority in zip(routers, priorities, strict=True) if priority == max(priorities)]


def expand(names: Sequence[str], middlewares: Mapping[str, Any]) -> set[str]:
    """Return the source range of each allow list, and the names of the other middlewares."""
    expanded = set()
    for name in names:
        options = middlewares.get(name, {})
        if "chain" in options:
            expanded |= expand(options["chain"]["middlewares"], middlewares)
        else:
            expanded.add(options["ipallowlist"]["sourcerange"][0] if options else name)
    return expanded


def route(config: Mapping[str, Any], request: Request) -> Iterator[tuple[set[int], set[str]]]:
    """Yield the numbers of the backends and the middlewares, for each router that may get a request."""
    section = config.get(request.protocol, {})
    services = section.get("services", {})

    def list_middlewares(router: Mapping[str, Any]) -> set[str]:
        names = [*router.get("middlewares", ()), *services[router["service"]].get("middlewares", ())]
        return expand(names, section.get("middlewares", {}))

    enabled = [
        router
        for router in section.get("routers", {}).values()
        if router["service"] in services
        and all(re.fullmatch(r"\w+-\d|\w+@file", name) for name in list_middlewares(router))
        and matches(router, request)
    ]
    for router in select_by_priority(enabled):
        numbers = re.findall(r"10\.32\.0\.(\d+)", str(services[router["service"]]))
        yield set(map(int, numbers)), list_middlewares(router)
