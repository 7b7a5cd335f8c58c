"""Parse manifests and labels into the policy model. No I/O."""
