"""Builds all components of a router, runs them in one trio nursery, and manages start-up, readiness and shutdown.

This package only wires parts together. Their logic is in `weave.controllers` and the packages above it.
"""
