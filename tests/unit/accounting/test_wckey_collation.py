"""Tests of wckeys that a database cannot distinguish."""

import sqlalchemy as sa

from flurm.accounting.history import rollup
from flurm.accounting.history import schema as t


def test_trailing_space_in_wckey_is_ignored_as_in_mariadb(harness):
    for key in ("red", "red "):
        harness.run(wckey=key)
    harness.sacct()
    while harness.store.roll_up(harness.now_s + 7200):
        pass
    with harness.store.flushed_database().reading() as connection:
        assert set(connection.scalars(sa.select(t.usage.c.part).where(t.usage.c.whose == rollup.WCKEY))) == {"red"}
