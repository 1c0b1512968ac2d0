"""The root supervisor of flurmd.

Its children restart independently. A restarted child asks the others for the state that it needs.
"""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurmd_steps", "actors.node_daemon.steps:StepTracker", shutdown_ms=10_000),
        Child("flurmd_reporter", "actors.node_daemon.reporter:Reporter"),
        Child("flurmd_sruns", "actors.node_daemon.sruns:SrunNotifier"),
        Child("flurmd_registrar", "actors.node_daemon.registrar:Registrar", shutdown_ms=15_000),
        Child("flurmd_handler_pool", "supervisors.flurmd_handler_pool:SPEC"),
    ),
)
