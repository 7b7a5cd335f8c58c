"""The categories (`Subject`) of findings that can be the root cause of another finding.

They stand here so that `weave status` can merge findings without importing the firewall evaluator.
"""

FILTER, MTU, QUEUE = "filter", "mtu", "queue"
"""The finding categories that are common on healthy hosts, and reported only as the cause of another finding."""
LIMIT = "limit"
"""The finding category for rules that drop only some packets, such as rate limits."""
