"""Track Docker's containers, and start or reattach those that need it."""
