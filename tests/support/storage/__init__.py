"""Support for tests of the controller's on-disk state, `flurm.storage`."""
