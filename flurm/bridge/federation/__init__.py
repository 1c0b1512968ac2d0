"""Translation between the messages of `flurm.core.federation` and Slurm's federation protocol.

Start with `inbound` and `outbound`, which convert sibling messages. `info` and `reroutes` respond to clients.
"""
