"""Supervisor of the federation manager and the connections to sibling clusters.

The manager recreates missing outbound connections, and the connection handlers recreate inbound ones.
"""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises federation",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurm_sibling_lines", "supervisors.flurm_sibling_lines:SPEC"),
        Child("flurm_sibling_visits", "supervisors.flurm_sibling_visits:SPEC"),
        Child(
            "flurm_federation_manager",
            "actors.federation.manager:FederationManager",
            description="keeps this cluster connected to its federation",
        ),
    ),
)
