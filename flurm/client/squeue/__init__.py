"""The `squeue` command. Start with `command`; filters, fields and sorting have their own modules.

The import rules of `flurm.client` apply here too.
"""
