"""The categories (`Subject`) of findings that the fault graph relates to each other.

They stand here so that `weave status` can merge findings without importing the firewall evaluator.
"""

LINK = "link"
"""The finding category for loss or latency between two hosts, without a cause."""
QUALITY = "quality"
"""The category of findings from probe bursts."""
FILTER, MTU, QUEUE = "filter", "mtu", "queue"
"""The finding categories that are common on healthy hosts, and reported only as the cause of another finding."""
LIMIT = "limit"
"""The finding category for rules that drop only some packets, such as rate limits."""
