"""Supervisor of inbound federation connections, one per sibling. A crash closes that connection."""

from flurm.otp import SIMPLE_ONE_FOR_ONE, TEMPORARY, Child, Supervisor

SPEC = Supervisor(
    description="supervises connections from sibling clusters",
    strategy=SIMPLE_ONE_FOR_ONE,
    intensity=100,
    period_s=10,
    children=(
        Child(
            "flurm_sibling_visit",
            "actors.federation.inbound:InboundSibling",
            restart=TEMPORARY,
            shutdown_ms=1000,
            description="receives messages from one sibling cluster",
        ),
    ),
)
