"""Support for tests of the actor runtime, `flurm.otp`."""
