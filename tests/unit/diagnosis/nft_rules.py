"""Build the expressions of nftables rules."""

from typing import Any

DROP, ACCEPT = {"drop": None}, {"accept": None}


def match(left: Any, right: Any, op: str = "==") -> Any:
    return {"match": {"op": op, "left": left, "right": right}}


def port(number: Any, protocol: str = "udp") -> Any:
    return match({"payload": {"protocol": protocol, "field": "dport"}}, number)


def source(text: Any, op: str = "==") -> Any:
    return match({"payload": {"protocol": "ip", "field": "saddr"}}, text, op)
