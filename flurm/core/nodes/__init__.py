"""The state machine rules for nodes and partitions.

Start with `registration` for nodes that come up and fail, and `updates` for administrative changes. `heartbeats` has
the liveness state machine, with which the leader detects that a node has failed.

May import only `flurm.core` and `flurm.util`.
"""
