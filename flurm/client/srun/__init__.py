"""The `srun` command. Start with `command`, which lists the stages of a launch.

The import rules of `flurm.client` apply here too.
"""
