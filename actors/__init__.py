"""The actors (GenServers) of FLURM's daemons, which `supervisors` arranges into trees.

To follow a request through the controller, read `connection_handler`, `job_manager`, `consensus` and `state_manager`,
then `scheduler_engine` and `node_manager`.
"""

import flurm  # noqa: F401  # makes the former module paths of this package importable
