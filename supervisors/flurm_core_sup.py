"""Supervisor of consensus and the core managers. Each depends on the earlier ones (rest_for_one)."""

from flurm.otp import REST_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises consensus and the managers",
    strategy=REST_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child(
            "flurm_consensus",
            "actors.consensus:Consensus",
            shutdown_ms=10_000,
            description="elects the leader and replicates the Raft log",
        ),
        Child(
            "flurm_state_manager",
            "actors.state_manager:StateManager",
            description="applies committed commands to the cluster state",
        ),
        Child(
            "flurm_job_manager", "actors.job_manager:JobManager", description="validates job commands and proposes them"
        ),
        Child(
            "flurm_node_manager",
            "actors.node_manager:NodeManager",
            description="registers nodes and tracks their heartbeats",
        ),
        Child("flurm_node_sup", "supervisors.flurm_node_sup:SPEC"),
        Child(
            "flurm_partition_manager",
            "actors.partition_manager:PartitionManager",
            description="validates changes to partitions",
        ),
        Child(
            "flurm_queue_manager",
            "actors.queue_manager:QueueManager",
            description="keeps pending jobs in priority order",
        ),
    ),
)
