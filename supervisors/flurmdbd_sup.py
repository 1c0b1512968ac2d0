"""The root supervisor of flurmdbd."""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises the accounting daemon",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurm_accounting_sup", "supervisors.flurm_accounting_sup:SPEC"),
        Child(
            "flurmdbd_porter", "actors.accounting.acceptor:ConnectionAcceptor", description="accepts client connections"
        ),
    ),
)
