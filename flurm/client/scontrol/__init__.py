"""The `scontrol` command. Start with `command`, which dispatches each subcommand.

The import rules of `flurm.client` apply here too.
"""
