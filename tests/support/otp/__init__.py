"""Tests of the actor runtime, `flurm.otp`."""
