"""Supervisor of the job workers, which restart independently.

A worker crashes at most once a minute because of the replicated state, so all of them together stay within the limit.
"""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurm_hook_runner", "actors.jobs.hook_runner:HookRunner"),
        Child("flurm_trigger_monitor", "actors.jobs.trigger_monitor:TriggerMonitor"),
        Child("flurm_calendar", "actors.jobs.calendar:Calendar"),
        Child("flurm_lease_manager", "actors.jobs.lease_manager:LeaseManager"),
        Child("flurm_job_timers", "actors.jobs.timers:JobTimers"),
        Child("flurm_completion_recorder", "actors.jobs.completion_recorder:CompletionRecorder"),
        Child("flurm_blob_collector", "actors.jobs.blob_collector:BlobCollector"),
        # Last, because it may notify the others as soon as it starts.
        Child("flurm_config_proposer", "actors.jobs.config_proposer:ConfigProposer"),
    ),
)
