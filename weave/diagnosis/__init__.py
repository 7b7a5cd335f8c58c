"""Diagnose problems across the mesh: `weave trace`, `weave check` and bug reports."""
