"""Accounting: the registry (accounts, users, associations, QOS) and the history of jobs and usage.

Start reading at `requests.py`, the table of slurmdbd requests. See also docs/administration/accounting.md.

    Raft log --events/--> accounting events --outbox--> history/ (SQL) --.
              slurmctld --'                                               >-- session, requests --> sacct, sreport
                                         sacctmgr --> registry/ (pure) --'

The modules that use SQLAlchemy are imported only when a database is first needed.

`daemon` is flurmdbd. This package may import `flurm.bridge` and the layers below it, but not `flurm.controller` or
`actors`. Conversions that the bridge also needs are in `flurm.bridge.accounting`.
"""
