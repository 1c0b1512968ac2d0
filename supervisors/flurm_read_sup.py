"""Supervisor of the read replica's feeder, and of the replica while the feeder wants one.

A new feeder does not know what the replica has been sent, so they stop together (one_for_all).
"""

from flurm.otp import ONE_FOR_ALL, Child, Supervisor

SPEC = Supervisor(
    strategy=ONE_FOR_ALL,
    intensity=10,
    period_s=60,
    description="takes listings and history off the controller",
    children=(
        Child(
            "flurm_replica_feeder",
            "actors.read_replica.feeder:ReplicaFeeder",
            description="starts the read replica under load and sends it the log",
        ),
    ),
)
