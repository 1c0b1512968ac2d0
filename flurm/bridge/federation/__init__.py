"""Translation between the messages of `flurm.core.federation` and Slurm's federation protocol.

Start with `inbound` and `outbound`, which convert sibling messages. `info` and `reroutes` respond to clients.

May import `flurm.bridge` and the layers below it, but not `flurm.accounting`.
"""
