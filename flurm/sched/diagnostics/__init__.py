"""Explanations of why jobs are pending, and forecasts of when they will start.

Start with `pending_reason` for one-sentence explanations. `will_run` estimates start times, and `what_if` runs a copy
of the cluster forward in virtual time.

May import `flurm.sched` and the layers below it, chiefly `flurm.core`.
"""
