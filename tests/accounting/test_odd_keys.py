"""Keys that a database cannot tell apart."""

import sqlalchemy as sa

from flurm.accounting.history import rollup
from flurm.accounting.history import schema as t


def test_a_key_with_a_space_behind_it_is_that_without_as_it_is_to_mariadb(ledger):
    for key in ("red", "red "):
        ledger.run(wckey=key)
    ledger.sacct()
    while ledger.books.add_up(ledger.now_s + 7200):
        pass
    with ledger.books.current().reading() as connection:
        assert set(connection.scalars(sa.select(t.usage.c.part).where(t.usage.c.whose == rollup.WCKEY))) == {"red"}
