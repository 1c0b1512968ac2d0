"""High availability: what a group of controllers needs besides the Raft algorithm.

Start with `membership`, which adds and removes controllers. `readiness`, `staleness` and `step_down` decide when a
controller may serve or lead, and the `replica_*` modules detect and repair diverged state.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""
