"""Job execution on a compute node: launching, confining and supervising steps.

`daemon` is flurmd, which uses `launcher` to start and control steps. `launch` turns launch RPCs into step plans, and
`stepd` is the step daemon that executes a plan, like slurmstepd. `gres`, `pmix` and `spank` implement the Slurm
features of those names.

This package imports neither `flurm.controller` nor `flurm.client`. An import contract in pyproject.toml says what the
zygote, the stepds and their helpers may import.
"""
