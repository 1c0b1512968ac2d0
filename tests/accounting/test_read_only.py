"""A history whose disk could not be written for a while."""

import pytest
import sqlalchemy as sa

from flurm.accounting.errors import Away
from flurm.accounting.history.database import Database


def test_it_is_opened_anew_for_writing(tmp_path):
    database, change = Database(f"sqlite:///{tmp_path}/history.db"), sa.text("CREATE TABLE probe (a)")
    with database.reading() as connection:
        connection.exec_driver_sql("PRAGMA query_only = 1")  # as a file is that was opened then
    with pytest.raises(Away, match="readonly"), database.writing() as connection:
        connection.execute(change)
    with database.writing() as connection:
        connection.execute(change)
    database.close()
