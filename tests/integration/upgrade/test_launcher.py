"""The launcher returns to the old release in every way that a new one can fail, without any of FLURM's other code."""

import json
import socket
import subprocess
from pathlib import Path

import pytest

from flurm.portable import IS_LINUX
from flurm.upgrade import handover, launcher
from flurm.upgrade.handover import Handover, ReleaseLocation
from tests.thorough import thorough_only

pytestmark = pytest.mark.skipif(not IS_LINUX, reason="a restart in place needs Linux")

PREAMBLE = "import ctypes, json, os, socket, sys, time\nhandover = json.load(open(int(sys.argv[2])))\n"
SERVE = """
listener = socket.socket(fileno=os.dup(handover["descriptors"][0]))
os.write(handover["report_fd"], b"ready\\n")
os.read(handover["report_fd"], 1)
listener.accept()[0].sendall(json.dumps([handover["release"]["version"], handover["failure"], os.getpid()]).encode())
"""


@pytest.fixture
def launch(tmp_path, monkeypatch):
    """Return a function that restarts into `source`, and returns the PID and what a waiting client receives."""
    monkeypatch.setattr(handover, "invocation", None)
    handover.record_invocation("foreground")

    def make_handover(version, source, fd, timeout_s):
        (entry := tmp_path / version / launcher.ENTRY_POINT).parent.mkdir(parents=True)
        entry.write_text(PREAMBLE + source)
        release = ReleaseLocation(version, str(tmp_path / version))
        return Handover(format=1, command=(), release=release, installed="", timeout_s=timeout_s, descriptors=(fd,))

    def run(source, timeout_s=60, **changes):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            client, fd = socket.create_connection(listener.getsockname(), 60), listener.fileno()
            plan = handover._build_plan(
                "run", make_handover("new", source, fd, timeout_s), make_handover("old", SERVE, fd, 60)
            )
            argv, plan_fd = launcher.prepare_command(plan | changes)
            with open(plan_fd):
                process = subprocess.Popen(argv, pass_fds=(plan_fd, fd), cwd=tmp_path)
        with process, client:
            return process.pid, json.loads(client.recv(4096))

    return run


def test_healthy_release_answers_the_client_that_was_waiting(launch):
    pid, reply = launch(SERVE)
    assert reply == ["new", "", pid]


@pytest.mark.parametrize(
    ("source", "timeout_s", "reason", "keeps_pid"),
    [
        ("import absent_library", 60, "ModuleNotFoundError", True),
        ("sys.exit(3)", 60, "exited with status 3", True),
        ("os.write(handover['report_fd'], b'failed no leader\\n'); time.sleep(600)", 60, "up: no leader", True),
        ("os.kill(os.getpid(), 9)", 60, "crashed or was killed", False),
        pytest.param("time.sleep(600)", 3, "did not start within 3 s", True, marks=thorough_only),
        pytest.param("ctypes.PyDLL(None).sleep(600)", 2, "had to be killed", False, marks=thorough_only),
    ],
    ids=["import error", "exit", "unhealthy", "fatal signal", "hang", "hang with the GIL"],
)
def test_old_release_answers_if_the_new_one_fails(launch, source, timeout_s, reason, keeps_pid):
    pid, (version, failure, serving_pid) = launch(source, timeout_s)
    assert (version, serving_pid == pid) == ("old", keeps_pid)
    assert reason in failure


@pytest.mark.parametrize(
    ("number", "is_service"), [(15, False), (9, True)], ids=["stop request", "crash under systemd"]
)
def test_no_release_keeps_running(launch, number, is_service):
    with pytest.raises(ConnectionResetError):
        launch(f"os.kill(os.getpid(), {number}); time.sleep(600)", is_service=is_service)


def test_documented_handover_is_read_and_lists_every_field():
    page = (Path(__file__).parents[3] / "docs/internals/release-handover.md").read_text()
    document = json.loads(page.partition("```json")[2].partition("```")[0])
    received = handover.read(launcher._write_memory_file(document | {"field_of_a_later_release": 1}))
    assert set(document) == set(Handover.__struct_fields__)
    assert (received.format, received.keys) == (1, {"/etc/munge/munge.key": b"secret"})


def test_launcher_loads_no_code_from_the_working_directory(launch, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", ":lib:/opt/lib")
    monkeypatch.setenv("LD_LIBRARY_PATH", ".:")
    environment = handover._build_plan("check", None, None)["environment"]
    assert (environment["PYTHONPATH"], environment.get("LD_LIBRARY_PATH")) == ("/opt/lib", None)


def test_restart_needs_no_file_of_the_running_release(launch, monkeypatch, tmp_path):
    monkeypatch.setattr(launcher, "__file__", str(tmp_path / "deleted.py"))
    assert launch(SERVE)[1][0] == "new"
