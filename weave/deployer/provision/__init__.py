"""`weave provision`: `plan` decides what each host needs, and `command` runs those steps."""
