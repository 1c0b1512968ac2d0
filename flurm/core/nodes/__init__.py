"""The state machine rules for nodes and partitions.

Start with `registration` for nodes that come up and fail, and `updates` for administrative changes.

May import only `flurm.core` and `flurm.util`.
"""
