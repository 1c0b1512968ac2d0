"""Supervisor of the gateway's keeper, and of the gateway while it has clients.

The gateway serves the keeper's socket, so they stop together (one_for_all).
"""

from flurm.otp import ONE_FOR_ALL, Child, Supervisor

SPEC = Supervisor(
    strategy=ONE_FOR_ALL,
    intensity=10,
    period_s=60,
    description="takes file transfers and remote clients off the controller",
    children=(
        Child(
            "flurm_gateway_keeper",
            "actors.gateway.keeper:GatewayKeeper",
            description="starts the gateway when a client connects",
        ),
        Child(
            "flurm_code_keeper",
            "actors.gateway.code_keeper:CodeKeeper",
            description="expires and replicates code snapshots",
        ),
    ),
)
