"""Supervisor of the workers that send requests to nodes, which restart independently."""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises requests to nodes",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child(
            "flurm_job_reconciler",
            "actors.nodes.job_reconciler:JobReconciler",
            description="resends unconfirmed job requests and pings sruns",
        ),
        Child(
            "flurm_failure_prober",
            "actors.nodes.failure_prober:FailureProber",
            description="pings the nodes of a failed job",
        ),
        Child(
            "flurm_step_waker", "actors.nodes.step_waker:StepWaker", description="wakes sruns that wait to start a step"
        ),
        Child(
            "flurm_health_scheduler",
            "actors.nodes.health_scheduler:HealthScheduler",
            description="schedules health checks on the nodes",
        ),
        Child(
            "flurm_gpu_monitor",
            "actors.nodes.gpu_monitor:GpuMonitor",
            description="acts on idle and occupied GPUs",
        ),
        Child(
            "flurm_directory_checker",
            "actors.nodes.directory_checker:DirectoryChecker",
            description="finds the nodes with the directories of pending jobs",
        ),
        # Last, because it may notify the others as soon as it starts.
        Child(
            "flurm_node_agent", "actors.nodes.agent:NodeAgent", description="sends launches, signals and pings to nodes"
        ),
    ),
)
