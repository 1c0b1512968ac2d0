"""A federation on the wire: the words of `flurm.core.federation` as messages and back, and what clients are told."""
