import pytest

from flurm.web.pages import forecast, live
from tests.support.controller.in_process import running_controller
from tests.support.web.harness import WebHarness


@pytest.fixture(autouse=True)
def _disable_cpu_budgets(monkeypatch):
    """Keep rendering cost from delaying live updates or shortening the schedule forecast."""
    monkeypatch.setattr(live, "MAX_CPU_SHARE", 100)
    monkeypatch.setattr(forecast, "MAX_COMPUTE_S", 100)


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    """Yield an in-process controller without nodes."""
    with running_controller(tmp_path_factory.mktemp("web")) as application:
        yield application


@pytest.fixture(scope="module")
def web_ui(controller):
    """Yield a web UI server that the tests of a module share."""
    instance = WebHarness(controller)
    yield instance
    instance.servers.stop()


@pytest.fixture
def fresh_web_ui(controller):
    """Yield a web UI server with no cached forecast or open stream from other tests."""
    instance = WebHarness(controller)
    yield instance
    instance.servers.stop()
