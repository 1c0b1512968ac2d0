"""Derived data that is kept between scheduling cycles, so that a cycle's cost follows what has changed.

`cycle_cache` holds the free resources and active jobs. `queue_index` holds the pending jobs in groups of equivalent
ones (`queue_entries`, `equivalence_keys`), and `pending_reasons` derives the jobs' reasons from it.

May import `flurm.sched` and the layers below it, chiefly `flurm.core`.
"""
