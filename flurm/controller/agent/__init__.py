"""Sends the controller's RPCs to node daemons and sruns, like slurmctld's agent.

Start with `tasks`, which turns effects into units of work. `pool` runs them, and `node_rpcs` and `srun_callbacks`
implement them. `flurm.core.nodes.heartbeats` decides what an unanswered RPC means for a node.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""
