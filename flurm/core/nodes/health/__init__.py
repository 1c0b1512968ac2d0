"""Detection of bad nodes.

`failures` records the runs that failed on each node. With quarantine on, `avoidance` steers a user's jobs away from a
node on which they keep failing, `evidence` decides when the failures of several users justify a drain, and `quarantine`
drains nodes and returns them to service. The scheduler's part is `flurm.sched.avoidance`.
"""
