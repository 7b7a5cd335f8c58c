"""The multi-cluster services API (KEP-1645): ServiceExports and ServiceImports."""
