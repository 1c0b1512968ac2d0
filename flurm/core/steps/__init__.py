"""The state machine rules for job steps.

Start with `lifecycle`, which creates, signals and ends steps. `select` chooses a step's resources within its job's
allocation, and `distribution` assigns its tasks to nodes.

May import only `flurm.core` and `flurm.util`.
"""
