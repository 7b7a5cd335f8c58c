"""The semantics of policies: parsed manifests, selectors, verdicts and reachability. No I/O."""
