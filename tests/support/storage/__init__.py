"""Tests of the controller's on-disk state, `flurm.storage`."""
