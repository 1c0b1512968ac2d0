"""Supervisor of the job workers, which restart independently.

A worker crashes at most once a minute because of the replicated state, so all of them together stay within the limit.
"""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises background work on jobs",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child(
            "flurm_hook_runner",
            "actors.jobs.hook_runner:HookRunner",
            description="runs PrologSlurmctld, mail and trigger programs",
        ),
        Child(
            "flurm_trigger_monitor",
            "actors.jobs.trigger_monitor:TriggerMonitor",
            description="fires triggers when a controller fails or takes over",
        ),
        Child(
            "flurm_calendar",
            "actors.jobs.calendar:Calendar",
            description="advances reservations, crontabs and time slices",
        ),
        Child(
            "flurm_lease_manager",
            "actors.jobs.lease_manager:LeaseManager",
            description="renews and expires the leases of fenced jobs",
        ),
        Child(
            "flurm_job_timers", "actors.jobs.timers:JobTimers", description="enforces time limits and purges old jobs"
        ),
        Child(
            "flurm_completion_recorder",
            "actors.jobs.completion_recorder:CompletionRecorder",
            description="counts ended jobs and writes completion records",
        ),
        Child(
            "flurm_blob_collector", "actors.jobs.blob_collector:BlobCollector", description="deletes unused job scripts"
        ),
        # Last, because it may notify the others as soon as it starts.
        Child(
            "flurm_config_proposer",
            "actors.jobs.config_proposer:ConfigProposer",
            description="applies a new leader's configuration",
        ),
    ),
)
