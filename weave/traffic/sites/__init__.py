"""Sites: the configuration of reverse proxies, from the labels of the containers of all hosts."""
