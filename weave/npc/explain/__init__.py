"""Explain policy verdicts as text and JSON, for `weave policy`. No I/O."""
