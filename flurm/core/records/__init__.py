"""The cluster's data model: immutable records, the tables and indexes that hold them, and their encoding.

Start with `cluster` (the whole state), then `jobs` and `nodes`. `tables` updates the state and keeps its indexes
consistent.

May import only `flurm.core` and `flurm.util`.
"""
