"""Supervisor of outbound federation connections, one per sibling. A crash closes that connection."""

from flurm.otp import SIMPLE_ONE_FOR_ONE, TEMPORARY, Child, Supervisor

SPEC = Supervisor(
    description="supervises connections to sibling clusters",
    strategy=SIMPLE_ONE_FOR_ONE,
    intensity=100,
    period_s=10,
    children=(
        Child(
            "flurm_sibling_line",
            "actors.federation.outbound:OutboundSibling",
            restart=TEMPORARY,
            shutdown_ms=1000,
            description="sends messages to one sibling cluster",
        ),
    ),
)
