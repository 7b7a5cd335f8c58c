"""`weave provision`: `inputs` reads the hosts, `plan` decides what each needs, and `installation` runs the steps."""
