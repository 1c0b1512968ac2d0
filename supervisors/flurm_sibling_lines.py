"""A line for each sibling; one that fails takes its connection along."""

from flurm.otp import SIMPLE_ONE_FOR_ONE, TEMPORARY, Child, Supervisor

SPEC = Supervisor(
    strategy=SIMPLE_ONE_FOR_ONE,
    intensity=100,
    period_s=10,
    children=(Child("flurm_sibling_line", "actors.federation.line:Line", restart=TEMPORARY, shutdown_ms=1000),),
)
