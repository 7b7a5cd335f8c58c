"""The time of each command and API that users call, beside the last release."""
