"""Accounting databases that a fault can make unavailable to individual controllers.

The databases are real SQLite files. One file that all controllers open stands in for a database server.
"""

import sqlite3
import tempfile
from collections import Counter
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

import sqlalchemy as sa

from flurm.accounting.history import database
from flurm.accounting.history.database import Database, create_engine
from flurm.simulation.tree.site.threads import rebind

SHARED_URL = "simulated://server"
"""The `accounting_url` of the shared database. It is invalid outside a simulation."""


@cache
def _empty_database() -> bytes:
    """Return the file of a newly migrated database. Migrating each one would dominate a short run."""
    with tempfile.TemporaryDirectory() as directory:
        Database(f"sqlite:///{directory}/empty.db").close()
        return Path(directory, "empty.db").read_bytes()


@cache
def _shared_compiler() -> tuple[sa.Dialect, Any]:
    """Return one dialect and statement cache for all engines, so that a process compiles each statement once."""
    return create_engine("sqlite:///unused").dialect, sa.util.LRUCache(1000)


class SimDatabases:
    """The accounting databases of one simulated site, and their outages."""

    def __init__(self, world: Any, directory: Path) -> None:
        """Create the databases of the simulated cluster `world`. The shared one is stored in `directory`."""
        self._world, self._shared_file = world, directory / "shared.db"
        self._empty = _empty_database()
        self.outages: Counter[str] = Counter()
        """For each controller, the number of current faults that keep it from its database."""

    def install(self, stack: ExitStack) -> None:
        """Make the accounting code connect to these databases until `stack` is closed."""
        rebind(stack, database, "create_engine", self._create_engine)

    def _create_engine(self, url: str) -> sa.Engine:
        file = self._shared_file if url == SHARED_URL else Path(sa.make_url(url).database or "")
        if not file.exists():
            file.write_bytes(self._empty)
        member = self._world.scheduler.running.owner.env.config.member_name
        pool = sa.QueuePool(lambda: sqlite3.connect(file, timeout=0))  # type: ignore[arg-type]
        sa.event.listen(pool, "checkout", lambda *_: self._check_available(member))
        dialect, statements = _shared_compiler()
        address = sa.URL.create("sqlite", database=str(file))
        return sa.Engine(pool, dialect, address, execution_options={"compiled_cache": statements})

    def _check_available(self, member: str) -> None:
        if self.outages[member] > 0:
            self._world.occurrences["database outage"] += 1
            raise sqlite3.OperationalError("simulated outage of the accounting database")
