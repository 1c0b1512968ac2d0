import time

import pytest


@pytest.fixture
def zone(monkeypatch):
    """Sets the time zone, by a rule that needs no database."""

    def choose(rule):
        monkeypatch.setenv("TZ", rule)
        time.tzset()

    yield choose
    monkeypatch.undo()
    time.tzset()
