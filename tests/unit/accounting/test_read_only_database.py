"""Tests of a history database whose disk was temporarily read-only."""

import pytest
import sqlalchemy as sa

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.history.database import Database


def test_database_is_reopened_after_read_only_error(tmp_path):
    database, change = Database(f"sqlite:///{tmp_path}/history.db"), sa.text("CREATE TABLE probe (a)")
    with database.reading() as connection:
        connection.exec_driver_sql("PRAGMA query_only = 1")  # Simulate a file opened on a read-only disk.
    with pytest.raises(AccountingUnavailableError, match="readonly"), database.writing() as connection:
        connection.execute(change)
    with database.writing() as connection:
        connection.execute(change)
    database.close()
