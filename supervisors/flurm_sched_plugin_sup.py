"""Supervisor of the scheduler plugins (fifo, backfill, fairshare, site plugins), each registered by name."""

from flurm.otp import SIMPLE_ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises the scheduling policies",
    strategy=SIMPLE_ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child(
            "flurm_sched_plugin",
            "actors.sched_plugin:SchedulerPlugin",
            description="chooses the jobs to start under one policy",
        ),
    ),
)
