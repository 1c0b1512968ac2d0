"""Derived data that is kept between scheduling cycles, so that a cycle's cost follows what has changed.

Start with `cycle_cache`, which owns the other caches. `job_cache` and `queue_chunks` let a cycle skip unchanged jobs.

May import `flurm.sched` and the layers below it, chiefly `flurm.core`.
"""
