"""sacctmgr's queries and changes of the registry (`flurm.core.records.registry`).

There is one module per kind of row. Each handler is a pure function of a request and a `RegistryTransaction`, and those
that make changes return the lines that sacctmgr prints. Start reading at `transaction.py`.

May import `flurm.accounting`, `flurm.bridge` and the layers below them.
"""
