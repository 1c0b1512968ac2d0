"""The administrative requests on the control socket. The cases come from their table, so new ones are covered."""

import contextlib
import http.client
import inspect
import stat
from pathlib import Path

import click
import pytest

import flurm
from flurm.cli import control
from flurm.cli.common import control_request
from flurm.config.discovery import CONTROL_SOCKET
from flurm.console.calls import build_namespace
from flurm.console.evaluate import find_call
from protocol import admin_requests as admin
from tests.support.controller.in_process import running_controller


@pytest.fixture
def application(tmp_path):
    with running_controller(tmp_path) as application:
        yield application


def test_every_request_has_a_console_call_that_takes_its_fields(application):
    names = build_namespace(application.system)
    for name, kind in admin.TABLE.items():
        arguments = dict.fromkeys(kind.__struct_fields__)
        assert inspect.signature(find_call(names, name)).bind(**arguments).arguments == arguments


def test_every_request_is_served_only_on_the_socket_of_the_controllers_user(application):
    assert stat.S_IMODE(Path(application.config.state_dir, CONTROL_SOCKET).stat().st_mode) == 0o600
    for name in admin.TABLE:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", application.config.http_port)) as connection:
            connection.request("POST", admin.PATH + name, "{}")
            assert connection.getresponse().status == 404, name


def test_console_call_outside_the_table_is_no_request(application):
    with pytest.raises(click.ClickException, match="older release"):
        control_request(application.config, admin.PATH + "sys.suspend", method="POST", body={"name": "flurm_tracer"})


@pytest.mark.parametrize("body", [None, {}, {"reason": 1}, {"reason": "x", "other": 1}, {"reason": "x" * (5 << 20)}])
def test_malformed_request_is_refused(application, body):
    response = control_request(application.config, admin.PATH + "drain", method="POST", body=body)
    assert response["error"].startswith("bad request: ")
    assert control.ask(application.config, admin.GetStatus())["takes_jobs"] == "yes"


def test_refusal_becomes_the_commands_error(application):
    with pytest.raises(click.ClickException, match="no node nowhere is configured"):
        control.ask(application.config, admin.CheckRegistration("nowhere"))


def test_request_can_name_a_file_that_is_not_utf_8(application, tmp_path):
    (directory := tmp_path / "caf\udce9").mkdir()
    info = directory.stat()
    assert control.ask(application.config, admin.CheckBackupDirectory(str(directory), info.st_dev, info.st_ino))


def test_only_eval_and_the_remote_console_send_source():
    root = Path(flurm.__file__).parent
    files = [*(root / "cli").rglob("*.py"), *(root / "observer").rglob("*.py")]
    senders = {path.name for path in files if any(text in path.read_text() for text in ("evaluate(", "/control/eval"))}
    assert senders == {"control.py", "eval.py", "remote_console.py"}
