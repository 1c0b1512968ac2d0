"""Scheduling policy rules: usage accounting, association and QOS limits, priorities and preemption.

Start with `effective_limits`, which resolves a job's association, QOS and limits. `limit_usage` enforces those limits,
and `priority` computes job priorities.

May import only `flurm.core` and `flurm.util`.
"""
