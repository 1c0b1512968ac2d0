"""Compatibility tests that run unmodified Slurm programs against FLURM and compare the output with real Slurm's.

`scenarios/*.story` list the commands to run. `golden/<release>/` holds the output of real Slurm of that release, as
recorded by `tests.support.slurm.record_goldens`. Start with `tests.compat.slurm.test_clients`, which runs the same commands against FLURM and
compares the results.
"""
