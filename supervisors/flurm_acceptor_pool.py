"""Supervisor of the connection handlers, which grow in number with load. A crash costs one connection."""

from flurm.otp import SIMPLE_ONE_FOR_ONE, TRANSIENT, Child, Supervisor

SPEC = Supervisor(
    description="supervises the connection handlers",
    strategy=SIMPLE_ONE_FOR_ONE,
    intensity=100,
    period_s=10,
    children=(
        Child(
            "flurm_connection_handler",
            "actors.connection_handler:ConnectionHandler",
            restart=TRANSIENT,
            shutdown_ms=5000,
            description="serves one client connection at a time",
        ),
    ),
)
