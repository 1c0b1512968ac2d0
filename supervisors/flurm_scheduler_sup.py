"""Supervisor of the scheduler engine and its plugins, which restart independently."""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises the scheduler",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child(
            "flurm_scheduler_engine",
            "actors.scheduler_engine:SchedulerEngine",
            description="runs scheduling cycles and commits their plans",
        ),
        Child("flurm_sched_plugin_sup", "supervisors.flurm_sched_plugin_sup:SPEC"),
    ),
)
