"""Log messages that are quoted outside the daemons must exist in the daemons' source."""

import ast
from pathlib import Path

import pytest

from flurm.simulation.tree.invariants import BUG_EVENTS
from flurm.simulation.tree.site.invariants import ACCOUNTING_BUG_EVENTS, TRANSFERS_EXHAUSTED_EVENT

ROOT = Path(__file__).parents[3]
SOURCES = (
    "actors/**/*.py",
    *(
        f"flurm/{package}/**/*.py"
        for package in ("accounting", "app", "controller", "dbd", "flurmd", "net", "node", "storage", "util")
    ),
)
# `RateLimitedLog.warn` and `ReadinessGate._refuse_clients` log their first argument.
LOG_METHODS = {"warning", "error", "exception", "warn", "_refuse_clients"}


@pytest.fixture(scope="module")
def logged_events() -> set[str]:
    """Return the literal messages of the warnings and errors that the daemons log."""
    events = set()
    for path in (path for pattern in SOURCES for path in ROOT.glob(pattern)):
        for node in ast.walk(ast.parse(path.read_bytes())):
            match node:
                case ast.Call(ast.Attribute(attr=method), [ast.Constant(str(event)), *_]) if method in LOG_METHODS:
                    events.add(event)
    return events


def test_every_message_in_the_troubleshooting_table_is_logged(logged_events: set[str]) -> None:
    section = (ROOT / "docs/administration/troubleshooting.md").read_text().split("\n## Log messages\n")[1]
    _header, _rule, *rows = (line for line in section.splitlines() if line.startswith("|"))
    quoted = {row.split("|")[1].strip(" `") for row in rows}
    assert quoted
    assert quoted - logged_events == set()


def test_every_event_that_fails_a_simulation_is_logged(logged_events: set[str]) -> None:
    assert {*BUG_EVENTS, *ACCOUNTING_BUG_EVENTS, TRANSFERS_EXHAUSTED_EVENT} - logged_events == set()
