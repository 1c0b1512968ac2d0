"""The soak test, which checks that the daemons of a busy cluster do not leak resources."""
