"""Global and per-module log levels."""

import io

import pytest
import structlog

from flurm.cli.daemons import logs
from flurm.util.log_levels import LEVELS, LogLevels


@pytest.fixture
def log_output():
    stream = io.StringIO()
    logs.configure("info", stream)
    return stream


def test_module_level_can_be_more_verbose_than_global(log_output):
    LEVELS.set("debug", "flurm.net")
    structlog.get_logger("flurm.net.server.listener").debug("heard")
    structlog.get_logger("actors.consensus").debug("not heard")
    structlog.get_logger("actors.consensus").info("heard too")
    assert [event in log_output.getvalue() for event in ("heard", "not heard", "heard too")] == [True, False, True]


def test_module_level_can_be_less_verbose_than_global(log_output):
    LEVELS.set("error", "flurm.net")
    structlog.get_logger("flurm.net.server.listener").warning("quiet")
    structlog.get_logger("flurm.network").warning("loud")
    LEVELS.set(None, "flurm.net")
    structlog.get_logger("flurm.net.server.listener").warning("again")
    assert [event in log_output.getvalue() for event in ("quiet", "loud", "again")] == [False, True, True]


def test_invalid_level_error_lists_valid_levels():
    levels = LogLevels()
    with pytest.raises(ValueError, match="debug, info, warning, error, critical"):
        levels.set("verbose")
    assert str(levels).split() == ["everything", "info"]
