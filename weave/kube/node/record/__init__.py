"""The cluster record: register a node, and reclaim the IP ranges of deleted nodes."""
