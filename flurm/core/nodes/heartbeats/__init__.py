"""Node heartbeats and liveness: how the leader decides that a node is up, not responding or DOWN.

Start with `liveness`, the state machine. `events` and `effects` are its inputs and outputs, and `daemon_identity`
decides which daemon a registration comes from. The code is pure and imports only `flurm.core`, but its state is not
replicated and `flurm.core.apply` does not use it.
"""
