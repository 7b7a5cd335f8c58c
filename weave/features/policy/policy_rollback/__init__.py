"""Policy changes that are rolled back unless they are confirmed (`weave policy apply`)."""
