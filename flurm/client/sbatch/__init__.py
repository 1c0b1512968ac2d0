"""The `sbatch` command. Start with `command`; `request` builds the job description.

The import rules of `flurm.client` apply here too.
"""
