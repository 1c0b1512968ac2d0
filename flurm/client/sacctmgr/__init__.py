"""FLURM's implementation of sacctmgr. Start reading at `command.py`; `parser.py` parses its arguments."""
