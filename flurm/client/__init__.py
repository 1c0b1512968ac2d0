"""FLURM's implementations of Slurm's client commands (sbatch, srun, squeue, scontrol and others).

Each command is a module or package of the same name. Start with `connection`, which sends RPCs to the controller, and
`options`, which parses command lines.

This package may import `flurm.rest`, `flurm.net`, `flurm.slurm` and the layers below them, but no part of a daemon.
"""
