"""Detection of bad nodes. `failures` records the runs that failed on each node."""
