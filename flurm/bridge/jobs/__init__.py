"""Handlers for job and step RPCs: validation, and conversion to core commands.

Start with `submission` (sbatch), then `control` (scancel, scontrol update), `steps` (srun) and `queries` (squeue).

May import `flurm.bridge` and the layers below it, but not `flurm.accounting`.
"""
