"""The names that Docker containers have and resolve."""
