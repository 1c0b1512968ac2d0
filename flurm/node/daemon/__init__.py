"""The services of flurmd, the node daemon: the logic behind the actors in `actors.flurmd`.

Start with `requests`, which routes each RPC to its handler, and `messages`, which the actors exchange. `batch_launch`
and `srun_launch` validate launch requests. `step_launch`, `prolog_epilog` and `step_completion` then take a job through
its life on the node, with the state in `job_state`. `registration` and `reports` build the messages to the controllers.

This package may import the rest of `flurm.node` and the layers below it. It must not import `actors`.
"""
