"""Scheduling in short cycles, whose cost follows the events and not the length of the queue.

Start with `planner`. `quick_pass` holds the work that events have caused, `waiting_groups` finds the jobs that freed
resources could serve, and `sweep` is the periodic backfill sweep over the whole queue.
`lazy` is the variant for replays of a workload.

May import `flurm.sched` and the layers below it, chiefly `flurm.core`.
"""
