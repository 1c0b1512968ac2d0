"""Supervisor of flurmd's request handlers, which share one listener. A crash costs one request."""

from flurm.otp import SIMPLE_ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises the request handlers",
    strategy=SIMPLE_ONE_FOR_ONE,
    intensity=1000,
    period_s=10,
    children=(
        Child(
            "flurmd_handler",
            "actors.flurmd.handler:Handler",
            shutdown_ms=5000,
            description="serves one request at a time",
        ),
    ),
)
