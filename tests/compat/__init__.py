"""Tests of compatibility with Slurm, against its real programs or their output recorded in `tests/data`.

Tests that run Slurm need the packages from `make slurm`, and `make roots` for newer releases. `make goldens` checks
that Slurm still produces the recorded output.
"""
