"""FLURM's test suite.

`unit` holds fast tests, `integration` runs daemons and real programs, `compat` compares FLURM with Slurm, and
`simulation` runs the deterministic simulator. Shared helpers are in `support`. Start with `thorough.py`, which lists
the subjects that the suite covers.
"""
