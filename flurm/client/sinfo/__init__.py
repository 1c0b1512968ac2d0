"""The `sinfo` command. Start with `command`; `groups` merges nodes into output lines.

The import rules of `flurm.client` apply here too.
"""
