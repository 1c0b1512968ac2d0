"""Handlers for job and step RPCs: validation, and conversion to core commands.

Start with `submission` (sbatch), then `control` (scancel, scontrol update), `steps` (srun) and `queries` (squeue).
"""
