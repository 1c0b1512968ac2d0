"""FLURM's implementation of sreport. Start reading at the `REPORTS` table in `command.py`.

The import rules of `flurm.client` apply here too.
"""
