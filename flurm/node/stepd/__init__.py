"""The step daemon (stepd), which executes one step's plan, like slurmstepd.

Start with `main`, the life of the process, and `manager`, which runs a batch step. `srun_step` and `extern_step` extend
it for the other kinds of step. `task` sets up a task between fork and exec.

Every stepd is forked from `flurm.node.zygote`, so each import here slows down every job. A stepd outlives flurmd
and upgrades: its commands, events and spool files must stay compatible, and it must not import FLURM modules once its
tasks have started.
"""
