from __future__ import annotations

import pytest

from tests.application.controllers import running
from tests.web.stage import Stage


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
