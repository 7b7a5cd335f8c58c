"""The value types for containers and their labels."""
