"""Supervisor of accounting sessions, one per persistent connection. A crash closes that connection."""

from flurm.otp import SIMPLE_ONE_FOR_ONE, TEMPORARY, Child, Supervisor

SPEC = Supervisor(
    description="supervises the accounting connections",
    strategy=SIMPLE_ONE_FOR_ONE,
    intensity=100,
    period_s=10,
    children=(
        Child(
            "flurm_accounting_session",
            "actors.accounting.session:Session",
            restart=TEMPORARY,
            shutdown_ms=2000,
            description="serves one connection of sacct, sacctmgr or a controller",
        ),
    ),
)
