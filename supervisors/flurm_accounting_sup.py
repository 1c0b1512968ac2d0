"""Supervisor of the accounting writer and the client sessions, which restart independently."""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises accounting",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurm_bookkeeper", "actors.accounting.writer:AccountingWriter", description="writes accounting records"),
        Child("flurm_accounting_sessions", "supervisors.flurm_accounting_sessions:SPEC"),
    ),
)
