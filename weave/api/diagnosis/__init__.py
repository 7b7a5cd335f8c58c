"""The values of `weave check` and `weave trace`: findings, their subjects and severities, and the targets of probes."""
