"""Support for tests that run unmodified Slurm programs against FLURM and compare the output with real Slurm's.

The files in tests/data/scenarios/slurm list the commands to run. `golden/<release>/` there holds the output of real
Slurm of that release, as recorded by `tests.support.slurm.record_goldens`. Start with
`tests.compat.slurm.test_clients`, which runs the same commands against FLURM and compares the results.
"""
