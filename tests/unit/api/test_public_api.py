"""API tests that need no daemon: exported names, keyword options, records and the worker connection."""

import dataclasses
import inspect
import os
import pickle
import re
import signal
import socket
import subprocess
import sys
import time
from annotationlib import Format
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from fractions import Fraction
from pathlib import Path

import pytest

import flurm
from flurm.api.handle import submit_description
from flurm.api.job_description import build_job_description
from flurm.api.options import build_script, to_sbatch_options
from flurm.api.records import job_infos, node_info
from flurm.calls.channel import ChannelError, WorkerChannel
from flurm.client.connection import ControllerClient
from flurm.client.job_monitor import open_output
from flurm.client.steps.node_client import NodeClient
from flurm.slurm.times import parse_timestamp
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL, JobState
from tests.support.api import doc_examples
from tests.support.ports import free_ports
from tests.support.transcripts import read_section
from tests.support.upgrade import public_api
from tests.thorough import thorough_only


def test_importing_flurm_imports_nothing_else():
    source = "import sys; before = set(sys.modules); import flurm; print(*set(sys.modules) - before)"
    assert subprocess.run([sys.executable, "-c", source], capture_output=True, text=True).stdout == "flurm\n"


def test_every_public_name_is_exported_and_documented():
    assert {*flurm.__all__, "map"} == set(flurm.api.__all__) <= set(dir(flurm))
    fields = [field.name for record in (flurm.JobInfo, flurm.NodeInfo) for field in dataclasses.fields(record)]
    methods = [name for name in vars(flurm.Job) if not name.startswith("_")]
    assert [
        name
        for name in (*flurm.api.__all__, *fields, *methods)
        if not re.search(rf"[`.]{name}\b", doc_examples.REFERENCE)
    ] == []
    with pytest.raises(AttributeError, match="no attribute 'sumbit'"):
        flurm.sumbit  # noqa: B018


def test_imports_that_the_guide_calls_public_are_checked_across_releases():
    section = read_section("docs/user-guide/python.md", "The public API")
    listed = set(re.findall(r"`(flurm[\w.]*)`", section))
    checked = {module for modules in public_api.PAGES.values() for module in modules}
    assert "flurm" in listed and listed - checked == {"flurm.core.records"}  # Its modules are checked one by one.


def parameters_of(function):
    return inspect.signature(function, annotation_format=Format.STRING).parameters


def test_aio_mirrors_sync_names_and_signatures():
    assert {name for name in flurm.api.__all__ if name.islower()} == set(flurm.aio.__all__) - {"Cluster", "Job"}
    for sync_cls, async_cls in ((flurm.Job, flurm.aio.Job), (flurm.Cluster, flurm.aio.Cluster)):
        for name, method in inspect.getmembers(sync_cls, inspect.isfunction):
            if not name.startswith("_"):
                assert parameters_of(getattr(async_cls, name)) == parameters_of(method)


def test_keywords_convert_to_command_line_options():
    keywords = {
        "cpus": 2, "time": timedelta(hours=1, seconds=1), "begin": datetime(2031, 2, 3, tzinfo=UTC),
        "deadline": timedelta(minutes=2), "exclusive": True, "contiguous": False, "requeue": False, "qos": None,
        "nodelist": ["a", "b"], "array": range(0, 6, 2), "chdir": Path("/x y"), "hold": True,
    }  # fmt: skip
    assert dict(to_sbatch_options(keywords)) == {
        "cpus_per_task": "2", "time": "61", "begin": "uts1927843200", "hold": None, "deadline": "now+120",
        "exclusive": None, "no_requeue": None, "nodelist": "a,b", "array": "0-4:2", "chdir": "/x y",
    }  # fmt: skip


def test_command_argument_may_be_float():
    assert build_script(["train", "--rate", 0.01, "--epochs", 3]).text.endswith("train --rate 0.01 --epochs 3\n")


def test_repeated_dst_hour_is_unambiguous():
    summer, winter = (datetime(2031, 10, 26, hour, 30, tzinfo=UTC) for hour in (0, 1))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        parsed = [
            parse_timestamp(dict(to_sbatch_options({"begin": moment}))["begin"], 0) for moment in (summer, winter)
        ]
    time.tzset()
    assert parsed == [summer.timestamp(), winter.timestamp()]


@pytest.mark.parametrize(
    ("command", "options", "error", "message"),
    [
        ("true", {"partiton": "a"}, TypeError, "did you mean 'partition'"),
        ("true", {"memory": 1}, TypeError, "did you mean 'mem"),
        ("true", {"mem": "lots"}, ValueError, "^Invalid --mem specification: expected a number with"),
        ("true", {"time": "2x"}, ValueError, "2:00:00"),
        ("true", {"error": subprocess.STDOUT}, TypeError, "error=-2: expected a path"),
        ("true", {"output": subprocess.DEVNULL}, TypeError, "output=-3: expected a path"),
        ("true", {"cores": 2}, TypeError, "did you mean 'cpus'"),
        (["train", ["--rate", "1"]], {}, TypeError, "a command argument"),
        (["train", None], {}, TypeError, "a command argument"),
        ("true", {"mem": 1, "mem_mb": 2}, TypeError, "twice"),
        ("true", {"mem": 1, "mem_per_cpu": 2}, ValueError, "mutually exclusive"),
        ("true", {"cpus": 0}, ValueError, "Invalid numeric value"),
        ("true", {"cpus": 1.5}, TypeError, "whole number"),
        ("true", {"cpus": True}, TypeError, "whole number"),
        ("true", {"hold": "no"}, TypeError, "True or False"),
        ("true", {"time": timedelta()}, ValueError, "a positive duration"),
        ("true", {"array": []}, ValueError, "empty"),
        ("true", {"name": "a\0b"}, ValueError, "zero byte"),
        (" ", {}, ValueError, "empty"),
        ([], {}, ValueError, "empty"),
        (print, {}, TypeError, "flurm.map"),
        ("true\r\ntrue\r\n", {}, ValueError, "DOS line breaks"),
        (Path(os.devnull), {}, ValueError, "must begin with a line such as #!"),
        ("#!/bin/sh\n#SBATCH --nonsense\n", {}, ValueError, "^unrecognized option '--nonsense'$"),
        ("#!/bin/sh\n#SBATCH --test-only\n", {}, ValueError, "--test-only"),
        ("#!/bin/sh\n#SBATCH -n1\n#SBATCH hetjob\n#SBATCH -n2\n", {}, ValueError, "heterogeneous"),
        (Path("/no/such.sh"), {}, FileNotFoundError, "such.sh"),
    ],
)
def test_invalid_submission_is_rejected_before_sending(command, options, error, message):
    with pytest.raises(error, match=message):
        build_job_description(command, options, {}, ControllerClient([], NoneSigner(0, 0, "here")))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"max_workers": 0}, "1 or more"),
        ({"max_workers": 2, "ntasks": 2}, "cannot be combined with ntasks"),
        ({"array": "1-2"}, "does not accept the array option"),
    ],
)
def test_executor_rejects_unsupported_options(options, message):
    with pytest.raises(ValueError, match=message):
        flurm.Executor(**options)


def test_unreachable_cluster_error_names_path_or_address(tmp_path):
    with pytest.raises(flurm.Unreachable, match=r"none\.toml"):
        flurm.Cluster(tmp_path / "none.toml").jobs()
    (port,) = free_ports(1)
    config = tmp_path / "flurm.toml"
    config.write_text(f'[flurm]\nslurmctld_host = "127.0.0.1"\nslurmctld_port = {port}\nauth_type = "none"\n')
    with pytest.raises(flurm.Unreachable, match=f"127.0.0.1:{port}"):
        flurm.Cluster(config).submit("true")


def test_job_submit_message_is_logged(caplog):
    class FakeController:
        def fetch(self, *_):
            return wire.SubmitResponse(job_id=7, job_submit_user_msg="mind the gap")

    assert submit_description(wire.JobDescription(), FakeController()).id == 7
    assert [(record.name, record.message) for record in caplog.records] == [("flurm", "job 7: mind the gap")]


def test_gres_and_tres_formats_of_all_releases_are_parsed():
    node = node_info(
        wire.NodeInfo(gres="gpu:a100:2(S:0-1),gpu:v100:1,shard:8", gres_used="gpu:a100:2(IDX:0,1),shard:3")
    )
    assert (node.gpus, node.gpus_used) == (3, 2)
    for gres in ("gres:gpu:a100:2", "gres/gpu:2", "gres/gpu=2"):
        record = wire.JobInfo(array_task_id=NO_VAL, tres_req_str="cpu=4,mem=1.50G", tres_per_node=gres, num_nodes=3)
        assert [(info.cpus, info.mem_mib, info.gpus) for info in job_infos(record)] == [(4, 1536, 6)]


def connect_pair(secret, peer_secret, peer_is_worker=True):
    """Perform the worker handshake over loopback and return (program's socket, program's end, peer's end)."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        sock = socket.create_connection(listener.getsockname())
        peer_sock = listener.accept()[0]
        peer = threads.submit(WorkerChannel, peer_sock, peer_secret, is_worker=peer_is_worker, timeout_s=100)
        return sock, WorkerChannel(sock, secret, is_worker=False, timeout_s=100), peer.result()


@pytest.mark.parametrize(("secret", "is_worker"), [(b"another", True), (b"secret", False)])
def test_handshake_requires_worker_with_same_secret(secret, is_worker):
    with pytest.raises(ChannelError, match="does not know the secret"):
        connect_pair(b"secret", secret, is_worker)


def test_replayed_frame_is_rejected():
    connection, program, worker = connect_pair(b"secret", b"secret")
    program.send(b"call")
    assert bytes(worker.receive()) == b"call"
    program._sent -= 2
    program.send(b"call")
    with connection, pytest.raises(ChannelError):
        worker.receive()


def test_closed_worker_connection_raises_no_sigpipe():
    connection, program, _ = connect_pair(b"secret", b"secret")
    program.disconnect()
    received, before = [], signal.getsignal(signal.SIGPIPE)
    signal.signal(signal.SIGPIPE, lambda *_: received.append(True))
    try:
        with connection, pytest.raises(BrokenPipeError):
            program.send(b"call")
    finally:
        signal.signal(signal.SIGPIPE, before)
    assert not received


def test_unnamed_signal_number_is_sent(monkeypatch):
    sent = []
    monkeypatch.setattr("flurm.client.job_monitor.kill_job", lambda _, __, number, ___: sent.append(number))
    monkeypatch.setattr(signal, "NSIG", 65)
    flurm.Job(ControllerClient([], NoneSigner(0, 0, "here")), 7).signal(36)
    assert sent == [36]


@thorough_only
def test_mypy_infers_public_api_types(tmp_path):
    (tmp_path / "program.py").write_text(
        "import flurm\n"
        "reveal_type(flurm.submit('x', cpus=1).wait())\n"
        "reveal_type(flurm.map(len, ['a']))\n"
        "reveal_type(flurm.Executor().submit(len, 'a').result())\n"
        "async def main() -> None:\n"
        "    reveal_type(await (await flurm.aio.submit('x')).output())\n"
        "    await flurm.aio.submit('x', cpus='many')\n"
        "with flurm.testing.cluster(nodes=2) as cluster:\n"
        "    reveal_type(cluster.jobs()[0].exit_code)\n"
        "def told(error: flurm.JobFailed) -> None:\n"
        "    reveal_type(error.info.state)\n"
    )
    argv = [sys.executable, "-m", "mypy", "--follow-imports=silent", str(tmp_path / "program.py")]
    output = subprocess.run(argv, capture_output=True, text=True, cwd=Path(flurm.__file__).parents[1]).stdout
    assert re.findall(r'Revealed type is "(.*)"', output.replace("builtins.", "")) == [
        "int", "list[int]", "int", "str", "int | None", "str"
    ], output  # fmt: skip
    assert re.findall(r"program.py:(\d+): error", output) == ["7"], output


def test_pickled_job_failure_keeps_info_and_notes():
    error = flurm.JobFailed("job 7 is FAILED", next(job_infos(wire.JobInfo(job_id=7))))
    error.add_note("in job 8")
    restored = pickle.loads(pickle.dumps(error))
    assert (str(restored), restored.info, restored.__notes__) == (str(error), error.info, ["in job 8"])


def test_task_query_does_not_fetch_whole_array():
    class FakeController:
        def fetch(self, _, __, request):
            requested_ids.append(request.job_id)
            return wire.JobInfoResponse(jobs=[record for record in records if request.job_id in (7, record.job_id)])

    requested_ids = []
    pending = wire.JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="1-2")
    records = [pending, wire.JobInfo(job_id=8, array_job_id=7, array_task_id=0, job_state=JobState.RUNNING)]
    assert [task.state for task in flurm.Job(FakeController(), 7).tasks()] == ["RUNNING", "PENDING", "PENDING"]
    assert requested_ids == [7, 8, 7, 7]
    assert [info.task_id for info in job_infos(pending, only=2)] == [2]


def test_jobs_can_be_filtered_by_several_names_or_partitions(monkeypatch):
    records = [wire.JobInfo(job_id=n, name=f"j{n}", partition=item) for n, item in enumerate(["a", "b,c", "d"])]
    monkeypatch.setattr("flurm.api.cluster.connected", lambda _: None)
    monkeypatch.setattr("flurm.client.job_monitor.fetch_all_jobs", lambda *_: records)
    for filters in ({"partition": ["a", "c"]}, {"partition": "a,b"}, {"name": ["j0", "j1"]}):
        assert [item.id for item in flurm.jobs(**filters)] == [0, 1]


def test_follow_joins_many_chunks_in_linear_time(monkeypatch):
    job, chunks = flurm.Job(None, 7), [b"a\nb", *[b"x" * 1000] * 20_000, b"\xc3", b"\xa4\n\nc"]
    monkeypatch.setattr(job, "_fetch_batch_record", lambda: wire.JobInfo(job_state=JobState.COMPLETE))
    monkeypatch.setattr(job, "_read_new_output", lambda *_: chunks)
    monkeypatch.setattr(job, "_open_output", lambda *_, **__: None)
    start_s = time.process_time()
    assert [(len(line), line[-2:]) for line in job.follow()] == [(2, "a\n"), (20_000_003, "ä\n"), (1, "\n"), (1, "c")]
    assert time.process_time() - start_s < 2


@pytest.mark.parametrize("name", ["rack7.log", "n1.log"])
def test_output_file_is_found_by_host_or_node_name(name, tmp_path, monkeypatch):
    (tmp_path / name).write_text("here")
    monkeypatch.setattr(NodeClient, "request", lambda *_: None)
    monkeypatch.setattr(
        "flurm.client.steps.node_client.fetch_node", lambda *_: wire.NodeInfo(node_hostname="rack7.example.org")
    )
    job = wire.JobInfo(
        job_state=JobState.COMPLETE, batch_host="n1", work_dir=str(tmp_path), std_out="%N.log", user_id=os.geteuid()
    )
    reader = open_output(ControllerClient([], NoneSigner(0, 0, "here")), print)
    assert list(reader.read_new(job, is_last=True)) == [("stdout", b"here")]


def test_command_argument_may_be_fraction():
    assert (
        "train 1/2"
        in build_job_description(
            ["train", Fraction(1, 2)], {}, {}, ControllerClient([], NoneSigner(0, 0, "here"))
        ).script
    )


def test_cluster_argument_must_be_config_file():
    with pytest.raises(flurm.Unreachable, match="ctl:6817: expected a slurm"):
        flurm.Cluster("ctl:6817").nodes()


@pytest.mark.parametrize(
    ("keyword", "value"),
    [("user", ["alice"]), ("user", b"alice"), ("name", 7), ("name", [7]), ("partition", b"a"), ("state", [None])],
)
def test_filter_type_error_names_keyword(keyword, value, tmp_path):
    with pytest.raises(TypeError, match=f"^{keyword}=.*: expected "):
        flurm.Cluster(tmp_path / "none.toml").jobs(**{keyword: value})


def test_env_must_be_mapping(tmp_path):
    with pytest.raises(TypeError, match=r"^env: expected a mapping"):
        flurm.Cluster(tmp_path / "none.toml").submit("true", env=["A=1"])


@pytest.mark.parametrize(("keyword", "value"), [("toml", Path("x.toml")), ("toml", {"a": 1}), ("mem", b"1G")])
def test_testing_cluster_type_error_names_keyword(keyword, value):
    with pytest.raises(TypeError, match=f"^{keyword}=.*: expected "), flurm.testing.cluster(**{keyword: value}):
        pass


@pytest.mark.parametrize(
    ("keyword", "expected"), [("begin", "a datetime"), ("time", "a timedelta"), ("nodes", "a string")]
)
def test_option_type_error_lists_accepted_types(keyword, expected):
    with pytest.raises(TypeError, match=f"expected {expected}"):
        to_sbatch_options({keyword: datetime.now(UTC).date()})
