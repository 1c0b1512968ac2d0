"""FLURM's test suite.

A test is in `tests/KIND/SUBJECT`. The kinds are `unit` (no root or system packages), `integration` (daemons and real
programs), `compat` (comparisons with Slurm) and `simulation` (the deterministic simulator). Shared helpers are in
`support` and recordings in `data`. Start with `thorough.py`, which lists the subjects.

A skip means that a prerequisite is missing. Slow tests and inapplicable parameters are deselected instead.
"""
