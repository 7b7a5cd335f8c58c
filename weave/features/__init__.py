"""The router's optional features, one package each, grouped by subject. docs/dev/design.md shows their layers."""
