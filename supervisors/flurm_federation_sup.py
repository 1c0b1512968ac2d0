"""Federation: the manager starts lines, and the connection handlers visits, again where they are missing."""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child("flurm_sibling_lines", "supervisors.flurm_sibling_lines:SPEC"),
        Child("flurm_sibling_visits", "supervisors.flurm_sibling_visits:SPEC"),
        Child("flurm_federation_manager", "actors.federation.manager:FederationManager"),
    ),
)
