"""The spellings that Go's `strconv.ParseBool` accepts. Docker's options and Traefik's labels use them."""

TRUE = frozenset({"1", "t", "T", "true", "True", "TRUE"})
FALSE = frozenset({"0", "f", "F", "false", "False", "FALSE"})
