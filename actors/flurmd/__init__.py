"""The actors of flurmd, which speak slurmd's side of the Slurm protocol and run one node's steps.

Start with `steps`, which owns the launcher. `handler` serves requests, `registrar` registers the node with the
controllers, `reporter` resends reports until a controller acknowledges them, and `srun_notifier` sends task events to
srun. See supervisors/flurmd_sup.py.

The logic behind these actors is in `flurm.node.daemon`. This package may import that one and the layers below it.
"""
