"""The options and the output of `weave compose` and `weave provision`. `weave.deployer` does the work."""
