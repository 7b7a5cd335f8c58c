"""The optional features of the router, one package each. docs/dev/design.md shows their layers."""
