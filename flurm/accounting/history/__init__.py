"""The accounting history in SQLite, PostgreSQL or MariaDB.

Start reading at `schema.py` for the tables and `database.py` for connections. `ingest.py` writes events, and `jobs.py`
answers sacct's queries.

May import `flurm.accounting`, `flurm.bridge` and the layers below them.
"""
