"""The `sshare` command, implemented in `command`.

The import rules of `flurm.client` apply here too.
"""
