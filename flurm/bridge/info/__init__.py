"""Info responses (RESPONSE_JOB_INFO and others), matching those of slurmctld field for field.

Start with `jobs`, `nodes` and `partitions`. `response_cache` explains how large listings are made fast.

May import `flurm.bridge` and the layers below it, but not `flurm.accounting`.
"""
