"""What needs no daemon: the names, keywords as options, records, the line to a worker."""

import dataclasses
import inspect
import pickle
import re
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from fractions import Fraction
from pathlib import Path

import pytest

import flurm
from flurm.api.handle import submitted
from flurm.api.options import _script, described, given
from flurm.api.records import job_infos, node_info
from flurm.bridge.times import parse_moment
from flurm.calls.line import Broken, Line
from flurm.client.connection import Controller
from flurm.client.steps.nodes import Nodes
from flurm.client.written import Output
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL, JobState
from tests.api import manual
from tests.ports import free_ports
from tests.thorough import thorough_only


def test_importing_flurm_imports_nothing_else():
    source = "import sys; before = set(sys.modules); import flurm; print(*set(sys.modules) - before)"
    assert subprocess.run([sys.executable, "-c", source], capture_output=True, text=True).stdout == "flurm\n"


def test_every_name_is_offered_and_in_the_manual():
    assert {*flurm.__all__, "map"} == set(flurm.api.__all__) <= set(dir(flurm))
    fields = [each.name for record in (flurm.JobInfo, flurm.NodeInfo) for each in dataclasses.fields(record)]
    methods = [name for name in vars(flurm.Job) if not name.startswith("_")]
    assert [
        name for name in (*flurm.api.__all__, *fields, *methods) if not re.search(rf"[`.]{name}\b", manual.REFERENCE)
    ] == []
    with pytest.raises(AttributeError, match="no attribute 'sumbit'"):
        flurm.sumbit  # noqa: B018


def test_asyncio_has_the_same_with_the_same_arguments():
    assert {name for name in flurm.api.__all__ if name.islower()} == set(flurm.aio.__all__) - {"Cluster", "Job"}
    for ours, theirs in ((flurm.Job, flurm.aio.Job), (flurm.Cluster, flurm.aio.Cluster)):
        for name, method in inspect.getmembers(ours, inspect.isfunction):
            if not name.startswith("_"):
                assert inspect.signature(getattr(theirs, name)).parameters == inspect.signature(method).parameters


def test_keywords_are_options_as_they_would_be_typed():
    keywords = {
        "cpus": 2, "time": timedelta(hours=1, seconds=1), "begin": datetime(2031, 2, 3, tzinfo=UTC),
        "deadline": timedelta(minutes=2), "exclusive": True, "contiguous": False, "requeue": False, "qos": None,
        "nodelist": ["a", "b"], "array": range(0, 6, 2), "chdir": Path("/x y"), "hold": True,
    }  # fmt: skip
    assert dict(given(keywords)) == {
        "cpus_per_task": "2", "time": "61", "begin": "uts1927843200", "hold": None, "deadline": "now+120",
        "exclusive": None, "no_requeue": None, "nodelist": "a,b", "array": "0-4:2", "chdir": "/x y",
    }  # fmt: skip


def test_an_argument_may_be_a_fraction():
    assert _script(["train", "--rate", 0.01, "--epochs", 3]).text.endswith("train --rate 0.01 --epochs 3\n")


def test_the_two_passes_of_an_hour_that_comes_twice_are_told_apart():
    summer, winter = (datetime(2031, 10, 26, hour, 30, tzinfo=UTC) for hour in (0, 1))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        read = [parse_moment(dict(given({"begin": each}))["begin"], 0) for each in (summer, winter)]
    time.tzset()
    assert read == [summer.timestamp(), winter.timestamp()]


@pytest.mark.parametrize(
    ("command", "options", "error", "said"),
    [
        ("true", {"partiton": "a"}, TypeError, "did you mean 'partition'"),
        ("true", {"memory": 1}, TypeError, "did you mean 'mem"),
        ("true", {"mem": "lots"}, ValueError, "^Invalid --mem specification: expected a whole number with"),
        ("true", {"time": "2h"}, ValueError, "2:00:00"),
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
        ("#!/bin/sh\r\ntrue\r\n", {}, ValueError, "DOS line breaks"),
        ("#!/bin/sh\r#SBATCH -n2\rtrue\r", {}, ValueError, "DOS line breaks"),
        ("\ufeff#!/bin/sh\ntrue\n", {}, ValueError, "must begin with a line such as #!"),
        ("#!/bin/sh\n#SBATCH --nonsense\n", {}, ValueError, "^unrecognized option '--nonsense'$"),
        ("#!/bin/sh\n#SBATCH --test-only\n", {}, ValueError, "--test-only"),
        ("#!/bin/sh\n#SBATCH -n1\n#SBATCH hetjob\n#SBATCH -n2\n", {}, ValueError, "heterogeneous"),
        (Path("/no/such.sh"), {}, FileNotFoundError, "such.sh"),
    ],
)
def test_what_makes_no_sense_is_refused_before_anything_is_sent(command, options, error, said):
    with pytest.raises(error, match=said):
        described(command, options, {}, Controller([], NoneSigner(0, 0, "here")))


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"max_workers": 0}, "1 or more"),
        ({"max_workers": 2, "ntasks": 2}, "cannot be combined with ntasks"),
        ({"array": "1-2"}, "does not accept the array option"),
    ],
)
def test_an_executor_refuses_what_it_cannot_honour(options, said):
    with pytest.raises(ValueError, match=said):
        flurm.Executor(**options)


def test_a_cluster_that_is_not_there_says_where_it_was_looked_for(tmp_path):
    with pytest.raises(flurm.Unreachable, match=r"none\.toml"):
        flurm.Cluster(tmp_path / "none.toml").jobs()
    (port,) = free_ports(1)
    config = tmp_path / "flurm.toml"
    config.write_text(f'[flurm]\nslurmctld_host = "127.0.0.1"\nslurmctld_port = {port}\nauth_type = "none"\n')
    with pytest.raises(flurm.Unreachable, match=f"127.0.0.1:{port}"):
        flurm.Cluster(config).submit("true")


def test_what_a_site_says_to_a_submission_is_logged(caplog):
    class Site:
        def fetch(self, *_):
            return wire.SubmitResponse(job_id=7, job_submit_user_msg="mind the gap")

    assert submitted(wire.JobDescription(), Site()).id == 7
    assert [(each.name, each.message) for each in caplog.records] == [("flurm", "job 7: mind the gap")]


def test_amounts_are_read_as_every_release_writes_them():
    node = node_info(
        wire.NodeInfo(gres="gpu:a100:2(S:0-1),gpu:v100:1,shard:8", gres_used="gpu:a100:2(IDX:0,1),shard:3")
    )
    assert (node.gpus, node.gpus_used) == (3, 2)
    for asked in ("gres:gpu:a100:2", "gres/gpu:2", "gres/gpu=2"):
        record = wire.JobInfo(array_task_id=NO_VAL, tres_req_str="cpu=4,mem=1.50G", tres_per_node=asked, num_nodes=3)
        assert [(each.cpus, each.mem_mib, each.gpus) for each in job_infos(record)] == [(4, 1536, 6)]


def ends(one_secret, other_secret, other_is_worker=True):
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        one = socket.create_connection(listener.getsockname())
        other = listener.accept()[0]
        made = threads.submit(Line, other, other_secret, is_worker=other_is_worker, patience_s=100)
        return one, Line(one, one_secret, is_worker=False, patience_s=100), made.result()


@pytest.mark.parametrize(("secret", "is_worker"), [(b"another", True), (b"secret", False)])
def test_a_line_is_only_made_to_a_worker_with_the_secret(secret, is_worker):
    with pytest.raises(Broken, match="does not know the secret"):
        ends(b"secret", secret, is_worker)


def test_a_frame_counts_once():
    connection, program, worker = ends(b"secret", b"secret")
    program.send(b"call")
    assert bytes(worker.receive()) == b"call"
    program._sent -= 2
    program.send(b"call")
    with connection, pytest.raises(Broken):
        worker.receive()


def test_a_worker_that_is_gone_sends_its_program_no_sigpipe():
    connection, program, _ = ends(b"secret", b"secret")
    program.hang_up()
    got, before = [], signal.getsignal(signal.SIGPIPE)
    signal.signal(signal.SIGPIPE, lambda *_: got.append(True))
    try:
        with connection, pytest.raises(BrokenPipeError):
            program.send(b"call")
    finally:
        signal.signal(signal.SIGPIPE, before)
    assert not got


def test_a_signal_that_has_no_name_is_sent(monkeypatch):
    sent = []
    monkeypatch.setattr("flurm.client.following.kill", lambda _, __, number, ___: sent.append(number))
    monkeypatch.setattr(signal, "NSIG", 65)
    flurm.Job(Controller([], NoneSigner(0, 0, "here")), 7).signal(36)
    assert sent == [36]


@thorough_only
def test_a_type_checker_knows_the_names(tmp_path):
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
    words = [sys.executable, "-m", "mypy", "--follow-imports=silent", str(tmp_path / "program.py")]
    told = subprocess.run(words, capture_output=True, text=True, cwd=Path(flurm.__file__).parents[1]).stdout
    assert re.findall(r'Revealed type is "(.*)"', told.replace("builtins.", "")) == [
        "int", "list[int]", "int", "str", "int | None", "str"
    ], told  # fmt: skip
    assert re.findall(r"program.py:(\d+): error", told) == ["7"], told


def test_a_failure_comes_back_from_a_worker_with_its_job_and_its_notes():
    error = flurm.JobFailed("job 7 is FAILED", next(job_infos(wire.JobInfo(job_id=7))))
    error.add_note("in job 8")
    again = pickle.loads(pickle.dumps(error))
    assert (str(again), again.info, again.__notes__) == (str(error), error.info, ["in job 8"])


def test_a_task_is_asked_for_without_the_rest_of_its_array():
    class Site:
        def fetch(self, _, __, request):
            asked.append(request.job_id)
            return wire.JobInfoResponse(jobs=[each for each in records if request.job_id in (7, each.job_id)])

    asked = []
    waiting = wire.JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="1-2")
    records = [waiting, wire.JobInfo(job_id=8, array_job_id=7, array_task_id=0, job_state=JobState.RUNNING)]
    assert [task.state for task in flurm.Job(Site(), 7).tasks()] == ["RUNNING", "PENDING", "PENDING"]
    assert asked == [7, 8, 7, 7]
    assert [each.task_id for each in job_infos(waiting, only=2)] == [2]


def test_jobs_are_listed_by_several_names_and_partitions(monkeypatch):
    records = [wire.JobInfo(job_id=n, name=f"j{n}", partition=each) for n, each in enumerate(["a", "b,c", "d"])]
    monkeypatch.setattr("flurm.api.cluster.connected", lambda _: None)
    monkeypatch.setattr("flurm.client.following.all_of", lambda *_: records)
    for filters in ({"partition": ["a", "c"]}, {"partition": "a,b"}, {"name": ["j0", "j1"]}):
        assert [each.id for each in flurm.jobs(**filters)] == [0, 1]


def test_a_line_in_many_pieces_is_put_together_once(monkeypatch):
    job, pieces = flurm.Job(None, 7), [b"a\nb", *[b"x" * 1000] * 20_000, b"\xc3", b"\xa4\n\nc"]
    monkeypatch.setattr(job, "_with_a_script", lambda: wire.JobInfo(job_state=JobState.COMPLETE))
    monkeypatch.setattr(job, "_news", lambda *_: pieces)
    monkeypatch.setattr("flurm.client.written.Output", lambda _: None)
    began_s = time.process_time()
    assert [(len(line), line[-2:]) for line in job.follow()] == [(2, "a\n"), (20_000_003, "ä\n"), (1, "\n"), (1, "c")]
    assert time.process_time() - began_s < 2


@pytest.mark.parametrize("name", ["rack7.log", "n1.log"])
def test_a_file_is_found_by_the_name_of_its_host_or_of_its_node(name, tmp_path, monkeypatch):
    (tmp_path / name).write_text("here")
    monkeypatch.setattr(Nodes, "ask", lambda *_: None)
    monkeypatch.setattr("flurm.client.steps.nodes.told_of", lambda *_: wire.NodeInfo(node_hostname="rack7.example.org"))
    job = wire.JobInfo(job_state=JobState.COMPLETE, batch_host="n1", work_dir=str(tmp_path), std_out="%N.log")
    assert list(Output(None).news(job, "stdout", must=True)) == [b"here"]


def test_a_word_of_a_command_may_be_a_real_number_that_is_no_float():
    assert "train 1/2" in described(["train", Fraction(1, 2)], {}, {}, Controller([], NoneSigner(0, 0, "here"))).script


def test_a_cluster_is_named_by_a_file():
    with pytest.raises(flurm.Unreachable, match="ctl:6817: expected a slurm"):
        flurm.Cluster("ctl:6817").nodes()


@pytest.mark.parametrize(
    ("keyword", "value"),
    [("user", ["alice"]), ("user", b"alice"), ("name", 7), ("name", [7]), ("partition", b"a"), ("state", [None])],
)
def test_a_filter_of_the_wrong_type_is_named(keyword, value, tmp_path):
    with pytest.raises(TypeError, match=f"^{keyword}=.*: expected "):
        flurm.Cluster(tmp_path / "none.toml").jobs(**{keyword: value})


def test_variables_that_are_no_mapping_are_named(tmp_path):
    with pytest.raises(TypeError, match=r"^env: expected a mapping"):
        flurm.Cluster(tmp_path / "none.toml").submit("true", env=["A=1"])


@pytest.mark.parametrize(("keyword", "value"), [("toml", Path("x.toml")), ("toml", {"a": 1}), ("mem", b"1G")])
def test_a_shape_of_the_wrong_type_is_named(keyword, value):
    with pytest.raises(TypeError, match=f"^{keyword}=.*: expected "), flurm.testing.cluster(**{keyword: value}):
        pass


@pytest.mark.parametrize(
    ("keyword", "first"), [("begin", "a datetime"), ("time", "a timedelta"), ("nodes", "a string")]
)
def test_a_value_of_the_wrong_type_is_told_the_right_ones(keyword, first):
    with pytest.raises(TypeError, match=f"expected {first}"):
        given({keyword: datetime.now(UTC).date()})
