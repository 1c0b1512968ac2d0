"""The root supervisor of flurmd.

Its children restart independently. A restarted child asks the others for the state that it needs.
"""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises the node daemon",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child(
            "flurmd_leases",
            "actors.flurmd.leases:LeaseRenewer",
            description="renews the leases of this node's fenced jobs",
        ),  # It starts first and stops last.
        Child(
            "flurmd_copies",
            "actors.flurmd.copies:Copier",
            description="copies jobs' files to another machine",
        ),
        Child(
            "flurmd_steps",
            "actors.flurmd.steps:StepTracker",
            shutdown_ms=10_000,
            description="launches and tracks this node's jobs and steps",
        ),
        Child(
            "flurmd_reporter",
            "actors.flurmd.reporter:Reporter",
            description="reports finished jobs and steps to the controller",
        ),
        Child(
            "flurmd_sruns",
            "actors.flurmd.srun_notifier:SrunNotifier",
            description="tells each srun when its tasks start and exit",
        ),
        Child(
            "flurmd_registrar",
            "actors.flurmd.registrar:Registrar",
            shutdown_ms=15_000,
            description="registers this node with the controller",
        ),
        Child("flurmd_gpus", "actors.flurmd.gpus:GpuReporter", description="reports the use of this node's GPUs"),
        Child(
            "flurmd_storage",
            "actors.flurmd.storage:StorageKeeper",
            description="holds and fetches data sets, and watches full disks",
        ),
        Child(
            "flurmd_scrubber",
            "actors.flurmd.scrubber:Scrubber",
            description="rereads copies and data sets, and repairs damage",
        ),
        Child(
            "flurmd_conversions",
            "actors.flurmd.conversions:Converter",
            description="converts the files of earlier releases",
        ),
        Child("flurmd_handler_pool", "supervisors.flurmd_handler_pool:SPEC"),
    ),
)
