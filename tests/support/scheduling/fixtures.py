"""Fixtures for the scheduling tests."""

import time

import pytest


@pytest.fixture
def set_timezone(monkeypatch):
    """Yield a function that sets the time zone from a POSIX TZ rule, which needs no zone database."""

    def apply_rule(rule):
        monkeypatch.setenv("TZ", rule)
        time.tzset()

    yield apply_rule
    monkeypatch.undo()
    time.tzset()
