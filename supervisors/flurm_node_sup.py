"""Supervisor of the workers that send requests to nodes, which restart independently."""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurm_job_reconciler", "actors.nodes.job_reconciler:JobReconciler"),
        Child("flurm_failure_prober", "actors.nodes.failure_prober:FailureProber"),
        Child("flurm_step_waker", "actors.nodes.step_waker:StepWaker"),
        Child("flurm_health_scheduler", "actors.nodes.health_scheduler:HealthScheduler"),
        # Last, because it may notify the others as soon as it starts.
        Child("flurm_node_agent", "actors.nodes.agent:NodeAgent"),
    ),
)
