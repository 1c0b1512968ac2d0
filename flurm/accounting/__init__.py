"""Accounting: the *registry* of who may be charged, and the *history* of what has run.

See docs/administration/accounting.md.

    a controller's log --chronicle--> reports --outbox--> history/ (SQL) --.
                          slurmctld --'                                     >-- desk, requests --> sacct, sreport
                                            sacctmgr --> registry/ (pure) --'

Nothing but `history` imports SQLAlchemy, and that is imported when a database is first needed.
"""
