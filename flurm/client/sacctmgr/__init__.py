"""FLURM's implementation of sacctmgr. Start reading at `command.py`; `parser.py` parses its arguments.

The import rules of `flurm.client` apply here too.
"""
