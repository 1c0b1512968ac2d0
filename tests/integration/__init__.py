"""Tests that run FLURM's daemons, commands or native code against the real operating system.

Many need root or the packages that `make slurm` installs, and are skipped without them.
"""
