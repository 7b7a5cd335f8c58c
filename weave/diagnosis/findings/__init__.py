"""Derive the findings of `weave check` from the state that `weave.diagnosis.gather` reads.

These modules do no I/O. The router uses them for `weave trace` and `weave check`; the CLI uses them if the router does
not respond.
"""
