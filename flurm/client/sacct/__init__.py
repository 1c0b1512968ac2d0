"""FLURM's implementation of sacct. Start reading at `command.py`; `fields.py` defines the columns.

The import rules of `flurm.client` apply here too.
"""
