"""The router's optional features, one package each, grouped by subject. docs/design.md shows their layers."""
