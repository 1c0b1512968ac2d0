"""The root supervisor of flurmd.

Its children restart independently. A restarted child asks the others for the state that it needs.
"""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurmd_leases", "actors.flurmd.leases:LeaseRenewer"),  # It starts first and stops last.
        Child("flurmd_steps", "actors.flurmd.steps:StepTracker", shutdown_ms=10_000),
        Child("flurmd_reporter", "actors.flurmd.reporter:Reporter"),
        Child("flurmd_sruns", "actors.flurmd.srun_notifier:SrunNotifier"),
        Child("flurmd_registrar", "actors.flurmd.registrar:Registrar", shutdown_ms=15_000),
        Child("flurmd_handler_pool", "supervisors.flurmd_handler_pool:SPEC"),
    ),
)
