"""Support for tests of the Slurm wire protocol: framing, message encoding and authentication."""
