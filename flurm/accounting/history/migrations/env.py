"""The Alembic environment, which runs on the connection passed by `flurm.accounting.history.database`."""

from alembic import context

context.configure(connection=context.config.attributes["connection"], version_table="flurm_revision")
context.run_migrations()
