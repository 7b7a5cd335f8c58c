"""The bench of `weave compose`: updates, images and moves."""
