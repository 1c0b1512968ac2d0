"""The behavior of older machine versions, kept so that their logs replay identically.

This is the only package that chooses behavior by `Cluster.machine_version`. Start with `dispatch`, which defines the
`@versioned` decorator. `old_rules` has one table per version, and `v1` to `v3` hold the implementations, whose
docstrings say how they differ from the next version. `capabilities` tells the leader what it may propose.

The package may import anything in `flurm.core` except `apply`. Current rules import only `dispatch` from it.
"""
