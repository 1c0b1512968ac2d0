"""A workload replayed against a configuration, to see what a policy does before the users do."""
