"""The controller's root supervisor. Its children are independent, so only a failed one is restarted."""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises the controller",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurm_protocol_sup", "supervisors.flurm_protocol_sup:SPEC"),
        Child("flurm_core_sup", "supervisors.flurm_core_sup:SPEC"),
        Child("flurm_job_sup", "supervisors.flurm_job_sup:SPEC"),
        Child("flurm_scheduler_sup", "supervisors.flurm_scheduler_sup:SPEC"),
        Child("flurm_metrics_sup", "supervisors.flurm_metrics_sup:SPEC"),
        Child("flurm_accounting_sup", "supervisors.flurm_accounting_sup:SPEC"),
        Child("flurm_read_sup", "supervisors.flurm_read_sup:SPEC"),
        Child("flurm_gateway_sup", "supervisors.flurm_gateway_sup:SPEC"),
        Child("flurm_federation_sup", "supervisors.flurm_federation_sup:SPEC"),
        Child(
            "flurm_replica_checker",
            "actors.replica_checker:ReplicaChecker",
            description="compares the state with that of the other controllers",
        ),
        Child(
            "flurm_storage_checker",
            "actors.storage_checker:StorageChecker",
            description="finds and repairs corrupt files",
        ),
    ),
)
