"""Commands that follow a job are told of its output and its end, and poll if a daemon cannot wait."""

import errno
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from click.testing import CliRunner

from flurm.cli.jobs import cancel, run, submit, wait
from flurm.client import job_monitor
from flurm.client.connection import ControllerClient, client_from_config
from flurm.client.errors import RpcError
from flurm.client.extensions import ask
from flurm.client.steps.node_client import NodeClient
from flurm.controller.published import Published
from flurm.controller.rpc import job_waits
from protocol import extensions
from protocol.job_waits import MAX_WAIT_MS, AwaitJob
from tests.support.controller.in_process import running_controller
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    directory = tmp_path_factory.mktemp("waits")
    with running_controller(directory, embedded_node=True) as running, pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLURM_CONF", str(directory / "flurm.toml"))
        patch.chdir(directory)
        yield running


@pytest.fixture
def sent(application, monkeypatch):
    """Return the names of FLURM's own requests and the types of the others, as they are sent."""
    names = []

    def record_calls(owner, position):
        def request(*args, send=owner.request, **options):
            msg_type, address = args[position], getattr(args[-1], "address", None)
            names.append(address.removeprefix(extensions.PREFIX).partition("/")[0] if address else msg_type.name)
            return send(*args, **options)

        monkeypatch.setattr(owner, "request", request)

    record_calls(ControllerClient, 1)
    record_calls(NodeClient, 2)
    return names


def invoke(module, *args, status=0):
    result = CliRunner().invoke(module.command, args, catch_exceptions=False, standalone_mode=False)
    assert (result.return_value or 0) == status, result.output
    return result.stdout


def test_run_polls_neither_the_job_nor_its_output(sent):
    assert invoke(run, "echo one; sleep 0.5; echo two; exit 3", status=3) == "one\ntwo\n"
    assert "REQUEST_JOB_INFO_SINGLE" not in sent and sent.count("output") <= 2  # After a late start, and the end.


def test_wait_polls_once(sent):
    job = invoke(submit, "--parsable", "--array", "1-2", "sleep 0.3").strip()
    sent.clear()
    assert invoke(wait, job) == f"{job}_1 COMPLETED 0\n{job}_2 COMPLETED 0\n"
    assert sent.count("REQUEST_JOB_INFO_SINGLE") == 1


def test_run_polls_daemons_that_do_not_know_the_requests(sent, monkeypatch):
    for kind, row in extensions._BY_CLASS.items():
        if row.is_waiting:
            monkeypatch.setitem(extensions._BY_CLASS, kind, row._replace(name=f"unknown{row.name}"))
    assert invoke(run, "echo one; sleep 0.3; echo two") == "one\ntwo\n"
    assert sent.count("unknownawait") == 1 and sent.count("unknownawaitoutput") <= 1


def test_run_prints_a_separate_error_file(application):
    result = CliRunner().invoke(run.command, ["--error", "errors", "echo out; sleep 0.2; echo err >&2"])
    assert (result.stdout, result.stderr) == ("out\n", "err\n")


def test_user_with_too_many_waits_is_refused_and_still_served(application, monkeypatch):
    job, published = int(invoke(submit, "--parsable", "--hold", "true")), application.system.env.published
    request = AwaitJob(job, None, "end", MAX_WAIT_MS)
    monkeypatch.setattr(job_waits, "MAX_PER_USER", 1)
    with ThreadPoolExecutor(1) as pool:
        reply = pool.submit(ask, client_from_config().request, request)
        wait_until(lambda: published.watchers)
        with pytest.raises(RpcError) as refusal:
            ask(client_from_config().request, request)
        invoke(cancel, str(job))
        assert job_monitor.format_job_summary(reply.result().jobs[0]) == f"{job} CANCELLED 1"
    assert refusal.value.number == errno.EBUSY and not published.watchers


def test_controller_that_stops_ends_its_waits(monkeypatch):
    monkeypatch.setattr(threading.Event, "wait", pytest.fail)
    assert job_waits.JobWaits(Published(), lambda: True, 4).wait(AwaitJob(1, None, "end", MAX_WAIT_MS), 0)
