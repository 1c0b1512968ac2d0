"""The commands that administer a running cluster."""
