"""The actors (GenServers) of FLURM's daemons, which `supervisors` arranges into trees.

To follow a request through the controller, read `connection_handler`, `job_manager`, `consensus` and `state_manager`,
then `scheduler_engine` and `node_manager`.

Every module defines an actor. Helpers belong in `flurm.controller`, `flurm.node.daemon` or `flurm.accounting.daemon`.
This package may import those and the layers below them, but not `supervisors`.
"""
