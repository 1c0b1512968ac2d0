"""What holds for all tests: hypothesis gives no example a time limit, because machines are noisy; and what a test does
to the log, of which there is one for each process, ends with it. Each belongs to a part (tests/thorough.py).

CI repeats itself, so that what it says is about the change; everywhere else properties look at new examples.
"""

import gc
import os
import signal
import sys
from collections.abc import Generator, Iterator

import pytest
import structlog
from hypothesis import settings

from flurm.log_levels import LEVELS
from tests.thorough import THOROUGH, part_of

settings.register_profile("flurm", deadline=None, derandomize=bool(os.environ.get("CI")))
settings.load_profile("flurm")
# past `capsys`: what a thread of an earlier test logs at its end is not what a command under test has printed
structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.__stdout__))
# a drawn traceback holds its thread for seconds on a busy machine, and peers take that for silence
_PLAIN = structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback)
structlog.configure(processors=[*structlog.get_config()["processors"][:-1], _PLAIN])


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Fail the collection of a test that belongs to no part."""
    part_of(metafunc.definition.path)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    """In full, some files take too long for one worker."""
    if THOROUGH and config.getvalue("dist") == "loadscope":
        from tests.long_ones import LongOnesFirst

        return LongOnesFirst(config, log)
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """The cycle collector need not look through thousands of tests again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True)
def _log_as_before() -> Iterator[None]:
    config, level = structlog.get_config(), LEVELS.level
    yield
    LEVELS.level = level
    LEVELS.modules.clear()
    structlog.configure(**config)


@pytest.fixture(autouse=True)
def _ctrl_c() -> Iterator[None]:
    """Heard, here and in children: a shell ignores it for tests that it runs in the background."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)
