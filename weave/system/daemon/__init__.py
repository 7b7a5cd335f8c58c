"""The start-up, the imports, the resources and the shutdown of a long-running process."""
