from __future__ import annotations

import pytest

from flurm.web.pages import foresight, live
from tests.application.controllers import running
from tests.web.stage import Stage


@pytest.fixture(autouse=True)
def _however_slow_the_machine(monkeypatch):
    """What a page costs decides neither when it is sent again nor how far the timetable reaches."""
    monkeypatch.setattr(live, "SHARE", 100)
    monkeypatch.setattr(foresight, "MOST_WORK_S", 100)


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    """In this process, without nodes."""
    with running(tmp_path_factory.mktemp("web")) as application:
        yield application


@pytest.fixture(scope="module")
def stage(controller):
    made = Stage(controller)
    yield made
    made.servers.stop()


@pytest.fixture
def own_stage(controller):
    """One that remembers nothing of other tests: no timetable, no stream."""
    made = Stage(controller)
    yield made
    made.servers.stop()
