"""Pytest configuration shared by all tests.

Hypothesis examples have no deadline, because test machines are noisy. They are deterministic, so that a failure
points to the change under test. Only a thorough run outside CI draws new ones.

The process-wide logging configuration is restored after each test. Every test must belong to a part of the suite (see
tests/thorough.py). A test that runs the rules of an old machine version must be marked `old_machine_version`.
"""

import fcntl
import gc
import os
import signal
import sys
from collections.abc import Generator, Iterator

import pytest
import structlog
from hypothesis import settings

from flurm.util.log_levels import LEVELS
from tests.thorough import THOROUGH, find_part

pytest.register_assert_rewrite("tests.support")
from tests.support.core import version_guard  # noqa: E402 (assertions are rewritten only in later imports)
from tests.support.skip_summary import summarize_skips  # noqa: E402

version_guard.install()
# A warm process would outlive its test. See tests/support/client/launchers.py.
os.environ["FLURM_WARM"] = "5" if os.environ.get("FLURM_TEST_WARM") == "1" else "0"
settings.register_profile("flurm", deadline=None, derandomize=not THOROUGH or bool(os.environ.get("CI")))
settings.load_profile("flurm")
# Bypass `capsys`, so that late log lines from an earlier test's threads do not count as a command's output.
structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.__stdout__))
# Rendering a rich traceback blocks its thread for seconds on a busy machine, which makes peers time out.
_PLAIN = structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback)
structlog.configure(processors=[*structlog.get_config()["processors"][:-1], _PLAIN])


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--lab", action="store_true", help="run only the end-to-end tests of `make lab`")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Fail the collection of a test that belongs to no part."""
    find_part(metafunc.definition.path)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect slow tests and inapplicable parameters, so that a skip always means a missing prerequisite."""
    deselected = {item for item in items if _is_deselected(item)}
    config.hook.pytest_deselected(items=[item for item in items if item in deselected])
    items[:] = [item for item in items if item not in deselected]


def _is_in_selected_suite(item: pytest.Item) -> bool:
    marks = {mark.name for mark in item.iter_markers()}
    if item.config.getoption("lab"):
        return "lab" in marks
    return THOROUGH or marks.isdisjoint({"lab", "thorough"})


def _is_deselected(item: pytest.Item) -> bool:
    if not _is_in_selected_suite(item):
        return True
    params = item.callspec.params if hasattr(item, "callspec") else {}
    return any(mark.kwargs["when"](**params) for mark in item.iter_markers("deselect"))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say what was skipped, and how to enable it."""
    if skipped := terminalreporter.stats.get("skipped"):
        terminalreporter.section("skipped tests, by reason")
        for line in summarize_skips(skipped):
            terminalreporter.write_line(line)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    """Replace xdist's `loadscope` scheduler with one that starts slow files first."""
    if config.getvalue("dist") == "loadscope":
        from tests.support.xdist_scheduler import SlowFilesFirstScheduling

        return SlowFilesFirstScheduling(config, log)
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Pause garbage collection while collecting tests, so that they are not scanned repeatedly."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Have one worker rewrite a module's assertions, and the others load its cached bytecode."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as file, pytest.MonkeyPatch.context() as patch:
        fcntl.flock(file, fcntl.LOCK_EX)
        patch.setattr(sys, "dont_write_bytecode", False)
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    version_guard.uses.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Fail an unmarked test if it, or one of its fixtures, used an old machine version."""
    yield
    if version_guard.uses and not item.get_closest_marker(version_guard.MARKER):
        pytest.fail(version_guard.uses[0], pytrace=False)


@pytest.fixture(autouse=True)
def _restore_logging_config() -> Iterator[None]:
    config, level = structlog.get_config(), LEVELS.level
    yield
    LEVELS.level = level
    LEVELS.modules.clear()
    structlog.configure(**config)


@pytest.fixture(autouse=True)
def _enable_sigint() -> Iterator[None]:
    """Enable SIGINT in this process and its children, since a shell ignores it in background jobs."""
    previous_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous_handler)
