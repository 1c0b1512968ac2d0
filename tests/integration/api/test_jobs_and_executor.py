"""Tests of jobs and executor calls on the pytest fixture's cluster.

They share one file so that the default test run starts only one cluster.
"""

import asyncio
import itertools
import multiprocessing
import os
import pickle
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import BrokenExecutor, CancelledError
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psutil
import pytest

import flurm
from flurm.api import worker_pool
from flurm.client.formatting import user_name
from tests.support.api import doc_examples
from tests.support.api.polling import TIMEOUT_S, wait_until
from tests.thorough import thorough_only

UNTIL_GO = "until [ -e go ]; do sleep 0.05; done"


def test_user_guide_examples_run(cluster):
    exec(doc_examples.PROGRAM, {"__name__": "__main__"})


@pytest.mark.parametrize(
    ("inherited", "options", "expected"),
    [
        (None, {}, True),
        (None, {"export": "NIL"}, True),
        ("", {}, False),
        ("", {"export": "NIL"}, False),
        (None, {"export": "ALL,PYTHONUNBUFFERED="}, False),
        (None, {"env": {"PYTHONUNBUFFERED": ""}}, False),
    ],
)
def test_python_output_is_unbuffered_unless_the_user_chooses(cluster, monkeypatch, inherited, options, expected):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    if inherited is not None:
        monkeypatch.setenv("PYTHONUNBUFFERED", inherited)
    job = flurm.submit([sys.executable, "-S", "-c", "import sys; print(sys.stdout.write_through)"], **options)
    assert (job.wait(), job.output()) == (0, f"{expected}\n")


@pytest.mark.parametrize(
    ("command", "expected"), [("run", "1"), ("submit", "1"), ("sbatch --wrap", "unset"), ("srun sh -c", "unset")]
)
def test_only_flurms_own_commands_unbuffer_python(cluster, tmp_path, monkeypatch, command, expected):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    result = tmp_path / "result"
    line = f"echo ${{PYTHONUNBUFFERED-unset}} > {result}.new && mv {result}.new {result}"
    subprocess.run([sys.executable, "-m", "flurm.cli.main", *command.split(), line], check=True, timeout=TIMEOUT_S)
    wait_until(result.exists)
    assert result.read_text() == f"{expected}\n"


def test_job_gets_requested_resources_and_reports_its_state(cluster, tmp_path):
    start = datetime.now(UTC).replace(microsecond=0)
    job = flurm.submit(
        f"echo $WORD; {UNTIL_GO}; exit 3",
        cpus=2,
        mem="1500M",
        gpus=1,
        time=timedelta(seconds=61),
        env={"WORD": "a,b c"},
    )
    assert next(job.follow()) == "a,b c\n"
    info = job.info()
    assert (info.state, info.exit_code, info.ended, job.done()) == ("RUNNING", None, None, False)
    assert (info.cpus, info.mem_mib, info.gpus, info.time_limit) == (2, 1500, 1, timedelta(minutes=2))
    assert (info.name, info.user, info.nodes, info.work_dir) == ("echo", user_name(os.getuid()), ("n1",), str(tmp_path))
    assert start <= info.submitted <= info.started
    assert flurm.nodes() == [flurm.NodeInfo("n1", "MIXED", (), None, 4, 2, 16384, 1500, 2, 1, (os.uname().machine,))]
    with pytest.raises(TimeoutError, match=f"job {job} is RUNNING"):
        job.wait(0.01)
    Path("go").touch()
    assert (job.wait(), job.state, job.exit_code, job) == (3, "FAILED", 3, flurm.job(str(job.id)))


def test_job_failed_error_includes_tail_of_stderr(cluster):
    job = flurm.submit(["sh", "-c", r"printf 'out\377'; seq 100 >&2; echo $0 >&2; exit 2", "a; b"], error="errors")
    with pytest.raises(flurm.JobFailed, match=r"(?s)is FAILED, exit code 2\n  \| 92\n.*\| a; b$") as raised:
        job.wait(check=True)
    assert raised.value.info.id == job.id
    assert (job.output_bytes(), list(job.follow())) == (b"out\xff", ["out\ufffd"])
    assert job.output("stderr").startswith("1\n2\n")


def test_job_is_cancelled_when_its_dependency_fails(cluster):
    first = flurm.submit(f"{UNTIL_GO}; exit 1")
    second = flurm.submit("true", after=[first])
    Path("go").touch()
    assert (second.wait(), second.state) == (1, "CANCELLED")


def test_script_directives_apply_unless_overridden(cluster, monkeypatch):
    Path("job.sh").write_text("#!/bin/sh\n#SBATCH --hold -c 3 --mem=1G -J own -t 5\ntrue\n")
    monkeypatch.setenv("SBATCH_TIMELIMIT", "7")
    info = flurm.submit(Path("job.sh"), mem_mb=300).info()
    assert (info.name, info.cpus, info.mem_mib, info.time_limit) == ("own", 3, 300, timedelta(minutes=7))
    assert (info.reason, info.started, info.nodes) == ("JobHeldUser", None, ())


def test_array_tasks_are_listed_and_cancelled_individually(cluster):
    array = flurm.submit("true", array=range(3), hold=True, name="sweep")
    assert [str(info) for info in flurm.jobs(name="sweep", user=os.getuid(), partition="debug")] == [
        f"{array}_{n}" for n in range(3)
    ]
    flurm.cancel(task := flurm.job(flurm.jobs()[1]))
    assert (task.wait(), task.state, task.output(), array.state) == (1, "CANCELLED", "", "PENDING")
    assert [info.task_id for info in flurm.jobs()] == [0, 2]
    with pytest.raises(flurm.Error, match="is an array"):
        array.output()
    with pytest.raises(flurm.NoSuchJob, match="job 999999 was not found"):
        flurm.cancel(999999, array)
    assert array.wait() == 1
    assert {info.state for info in flurm.jobs(name="sweep", state="all")} == {"CANCELLED"}
    array.cancel()


def test_pickled_job_does_not_contain_key(cluster):
    job = cluster.submit("true", hold=True)
    pickled = pickle.dumps([job, cluster.submit])
    assert pickle.loads(pickled)[0] == job and b"protocol.auth" not in pickled


def test_a_signal_reaches_the_script(cluster):
    job = flurm.submit(f"trap 'exit 7' USR1; echo ready; {UNTIL_GO}")
    next(job.follow())
    job.signal(signal.SIGUSR1)
    assert job.wait() == 7


def test_rejection_includes_controller_message(cluster):
    with pytest.raises(flurm.Refused, match="nowhere") as raised:
        flurm.submit("true", partition="nowhere")
    assert raised.value.number == 2000
    with pytest.raises(flurm.Refused, match="nowhere"):
        flurm.map(abs, [1], partition="nowhere")
    assert flurm.jobs() == []


def test_wrong_key_error_names_key_file(cluster, tmp_path):
    Path("munge.key").touch(0o600)
    Path("munge.key").write_bytes(b"another" * 9)
    Path("flurm.toml").write_text(cluster.config.read_text())
    with pytest.raises(flurm.Refused, match=f"rejected the credential created with the key {tmp_path}"):
        flurm.Cluster("flurm.toml").jobs()


@thorough_only
def test_expired_token_error_mentions_expiry(cluster, monkeypatch):
    scontrol = [sys.executable, "-m", "flurm.cli.main", "scontrol"]
    token = subprocess.check_output([*scontrol, "token", "lifespan=1"], text=True)
    monkeypatch.setenv(*token.strip().split("=", 1))
    time.sleep(2.1)
    with pytest.raises(flurm.Refused, match="SLURM_JWT: the token has expired"):
        flurm.jobs()
    stderr = subprocess.run([*scontrol, "show", "jobs"], capture_output=True, text=True, check=False).stderr
    assert "SLURM_JWT: the token has expired" in stderr


def test_many_calls_share_one_job_and_leave_nothing_behind(cluster):
    assert flurm.map(lambda x, y: x + y, range(500), range(500), max_workers=1, name="many") == list(range(0, 1000, 2))
    assert len(flurm.jobs(state="all", name="many")) == 1
    wait_until(
        lambda: (
            not flurm.jobs() and not any(re.search(": .* workers?$", thread.name) for thread in threading.enumerate())
        )
    )
    assert list(Path().iterdir()) == []
    assert flurm.map(abs, []) == []


def test_call_exception_propagates_and_worker_survives(cluster):
    class TwoArgError(Exception):
        def __init__(self, first, second):
            super().__init__(f"{first} and {second}")

    def fail(error):
        raise error()

    with flurm.Executor(1) as executor:
        worker = executor.submit(os.getpid).result()
        error = executor.submit(lambda: 1 / 0).exception()
        assert isinstance(error, ZeroDivisionError) and "in <lambda>" in error.__notes__[0]
        assert "TwoArgError: 1 and 2" in str(executor.submit(fail, lambda: TwoArgError(1, 2)).exception())
        assert isinstance(executor.submit(sys.exit, 3).exception(), SystemExit)
        assert "cannot pickle" in str(executor.submit(threading.Lock).exception())
        with pytest.raises(TypeError, match="cannot pickle"):
            executor.submit(id, threading.Lock())
        assert executor.submit(os.getenv, "FLURM_WORKER").result() is None
        assert list(executor.map(len, [b"x" * 3_000_000, b"", b"ab"], chunksize=2)) == [3_000_000, 0, 2]
        for chunksize in (1, 2):
            endless = executor.map(str, itertools.count(), chunksize=chunksize, buffersize=2)
            assert list(itertools.islice(endless, 5)) == ["0", "1", "2", "3", "4"]
        assert executor.submit(os.getpid).result() == worker
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(abs, 1)


def test_call_that_kills_worker_is_retried_without_affecting_others(cluster):
    def crash():
        with Path("tries").open("a") as tries:
            tries.write("x")
        os.kill(os.getpid(), signal.SIGKILL)

    with flurm.Executor(1, retries=1) as executor:
        bad, good = executor.submit(crash), executor.submit(abs, -1)
        with pytest.raises(flurm.WorkerLost, match=r"(?s)died 2 times.*signal 9"):
            bad.result()
        assert (good.result(), Path("tries").read_text()) == (1, "xx")


def test_worker_startup_failure_is_explained_and_breaks_executor(cluster):
    with flurm.Executor(1, python="/no/python") as executor:
        with pytest.raises(flurm.WorkerLost, match=r"(?s)before its worker connected.*/no/python"):
            executor.submit(abs, 1).result()
        with pytest.raises(BrokenExecutor):
            executor.submit(abs, 1)


def test_unauthenticated_connection_gets_no_call_and_blocks_nothing(cluster):
    with flurm.Executor(1) as executor:
        listener = executor._listener
        assert listener._listener.getsockname()[0] == "127.0.0.1"
        with (
            socket.create_connection(("127.0.0.1", listener.port)),
            socket.create_connection(("127.0.0.1", listener.port)) as client,
        ):
            future = executor.submit(abs, -1)
            client.sendall(bytes(32 + 8 + 32))
            assert len(client.makefile("rb").read()) == 32 + 8 + 32 + 32  # The nonce and the empty frame.
            assert future.result() == 1


def test_abort_cancels_running_and_queued_calls(cluster):
    executor = flurm.Executor(1)
    running, waiting = executor.submit(time.sleep, 1000), executor.submit(abs, 1)
    wait_until(running.running)
    executor.abort()
    assert waiting.cancelled() and isinstance(running.exception(), CancelledError)
    wait_until(lambda: not flurm.jobs())


def test_aio_api_works_and_cancelled_wait_keeps_job(cluster):
    async def scenario():
        job = await flurm.aio.submit("echo one; printf two", hold=True)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(job.wait(), 0.05)
        assert [info.id for info in await flurm.aio.jobs()] == [job.id]
        other = await flurm.aio.submit("echo one; printf two", dependency=f"afterany:{job}")
        await flurm.aio.cancel(job)
        assert [line async for line in flurm.aio.job(other.id).follow()] == ["one\n", "two"]
        assert ((await job.info()).state, await other.tasks()) == ("CANCELLED", [other])
        assert [node.name for node in await flurm.aio.nodes()] == ["n1"]

    asyncio.run(scenario())


@thorough_only
def test_cancelled_aio_map_cancels_its_jobs(cluster):
    async def scenario():
        task = asyncio.create_task(flurm.aio.map(lambda _: (Path("begun").touch(), time.sleep(1000)), range(9)))
        await asyncio.to_thread(wait_until, Path("begun").exists)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(scenario())
    wait_until(lambda: not flurm.jobs())


@thorough_only
def test_map_aborts_remaining_calls_on_first_failure(cluster):
    with pytest.raises(ZeroDivisionError):
        flurm.map(lambda x: time.sleep(1000) if x else 1 / x, range(50), max_workers=6)
    with pytest.raises(TimeoutError):
        flurm.map(time.sleep, [1000], timeout=0.1)
    wait_until(lambda: not flurm.jobs())


@thorough_only
def test_each_task_of_a_job_is_a_worker(cluster):
    def await_both_tasks(_):
        Path(f"task{os.environ['SLURM_PROCID']}").touch()
        while len(list(Path().glob("task*"))) < 2:
            time.sleep(0.02)
        return os.environ["SLURM_JOB_ID"], os.environ["SLURM_CPUS_PER_TASK"]

    ((job_id, cpus),) = set(flurm.map(await_both_tasks, range(2000), ntasks=2, cpus=2))
    assert (flurm.job(job_id).info().cpus, cpus) == (4, "2")


@thorough_only
def test_workers_support_after_env_and_nested_submission(cluster):
    first = flurm.submit("echo first")

    def submit_nested_job(_):
        job = flurm.submit("echo $WORD")
        return job.wait(), first.output(), job.output()

    assert flurm.map(submit_nested_job, [1], after=first, env={"WORD": "second"}) == [(0, "first\n", "second\n")]


@thorough_only
def test_worker_imports_from_sys_path_and_its_stdout_is_kept(cluster, tmp_path, monkeypatch):
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib" / "beside_it.py").write_text("def say(word):\n    print(word)\n")
    monkeypatch.syspath_prepend(tmp_path / "lib")
    with flurm.Executor(1) as executor:
        executor.submit(__import__("beside_it").say, "hello").result()
        (job,) = executor.jobs
    assert (job.wait(), job.output()) == (0, "hello\n")


@thorough_only
def test_idle_workers_exit_and_next_call_starts_new_ones(cluster, monkeypatch):
    monkeypatch.setattr(worker_pool, "IDLE_TIMEOUT_S", 0.2)
    with flurm.Executor(1) as executor:
        first = executor.submit(os.getenv, "SLURM_JOB_ID").result()
        assert flurm.job(first).wait() == 0
        assert executor.submit(os.getenv, "SLURM_JOB_ID").result() != first


@thorough_only
def test_crashed_worker_job_is_replaced_but_cancelled_one_is_not(cluster):
    def kill_job_once():
        if not Path("begun").exists():
            Path("begun").write_text(os.environ["SLURM_JOB_ID"])
            os.kill(os.getppid(), signal.SIGKILL)
            time.sleep(1000)
        return int(os.environ["SLURM_JOB_ID"])

    with flurm.Executor(1) as executor:
        future = executor.submit(kill_job_once)
        second, first = flurm.job(future.result()), flurm.job(Path("begun").read_text())
        assert (first.state, second != first) == ("FAILED", True)
        future = executor.submit(time.sleep, 1000)
        wait_until(future.running)
        flurm.cancel(wait_until(lambda: flurm.jobs(state="running")))
        with pytest.raises(flurm.WorkerLost, match="was cancelled"):
            future.result()


def flurm_command(*args):
    return subprocess.run([sys.executable, "-m", "flurm.cli.main", *args], check=True, capture_output=True, text=True)


@thorough_only
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGKILL])
def test_workers_exit_with_submitting_program(cluster, signum):
    source = (
        "import flurm, pathlib, signal, time\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
        "flurm.map(lambda _: (pathlib.Path('begun').touch(), time.sleep(1000)), range(9), max_workers=5)"
    )
    with subprocess.Popen([sys.executable, "-c", source], stderr=subprocess.DEVNULL) as program:
        wait_until(Path("begun").exists)
        program.send_signal(signum)
    wait_until(lambda: not flurm.jobs())


@thorough_only
def test_program_waits_for_pending_calls_at_exit(cluster):
    source = "import flurm, pathlib\nflurm.Executor().submit(pathlib.Path('made').touch)"
    subprocess.run([sys.executable, "-c", source], check=True, timeout=TIMEOUT_S)
    assert Path("made").exists()


@thorough_only
def test_slurm_commands_use_the_test_cluster(cluster):
    result = subprocess.run(
        ["sbatch", "--parsable", "--wrap", "echo theirs"], check=True, capture_output=True, text=True
    )
    assert list(flurm.job(result.stdout).follow()) == ["theirs\n"]


@thorough_only
def test_install_links_provides_clients_under_slurm_names(cluster, tmp_path):
    programs = tmp_path / "our bin"
    programs.mkdir()
    (programs / "squeue").write_text("Slurm's")
    with pytest.raises(subprocess.CalledProcessError) as error:
        flurm_command("install-links", "--clients", str(programs))
    assert "was not installed by FLURM" in error.value.stderr
    assert [file.name for file in programs.iterdir()] == ["squeue"]
    for extra in (["--force"], []):
        flurm_command("install-links", "--clients", *extra, str(programs))
    line = "sbatch -QH -J 'two words' --wrap true && squeue -ho %j"
    result = subprocess.run(
        ["/bin/sh", "-c", line], env=os.environ | {"PATH": str(programs)}, capture_output=True, check=True
    )
    assert result.stdout == b"two words\n"


@thorough_only
def test_gpus_without_devices_are_counted_but_set_no_cuda_variable(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flurm.testing.cluster(gpus=2):
        job = flurm.submit("echo ${CUDA_VISIBLE_DEVICES-unset}", gpus=2)
        assert (job.wait(), job.info().gpus, job.output()) == (0, 2, "unset\n")


@thorough_only
def test_purged_job_is_read_from_history(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flurm.testing.cluster(toml="min_job_age = 2"):
        job = flurm.submit("echo kept; exit 4", output="out.%j", cpus=2, mem=100)
        array = flurm.submit("exit $((2 - SLURM_ARRAY_TASK_ID))", array="0-2")
        wait_until(lambda: not flurm.jobs(state="all"))
        assert (job.wait(), job.output(), job.info().cpus, job.info().mem_mib) == (4, "kept\n", 2, 100)
        assert (array.wait(), [task.exit_code for task in array.tasks()]) == (2, [2, 1, 0])
        job.cancel()
        assert flurm_command("logs", str(job)).stdout == "kept\n"
        state, _, run, _, output = flurm_command("why", str(job)).stdout.splitlines()
        assert state == f"Job {job} has ended as FAILED."
        assert (run, output) == ("Run 1 on n1: exited with code 4", "  | kept")


@thorough_only
def test_wait_survives_unresponsive_controller(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flurm.testing.cluster(toml="message_timeout = 1") as cluster:
        job = flurm.submit(UNTIL_GO)
        child_pids = {process.pid for process in psutil.Process().children(recursive=True)}
        (controller,) = (
            process for process in psutil.process_iter(["cmdline"])
            if process.pid in child_pids and {"foreground", str(cluster.config)} <= set(process.info["cmdline"] or ())
        )  # fmt: skip
        controller.suspend()
        try:
            with pytest.raises(flurm.Unreachable, match="cluster test at 127"):
                job.info()
            with pytest.raises(TimeoutError, match="cannot be queried"):
                job.wait(0.1)
        finally:
            controller.resume()
        Path("go").touch()
        assert job.wait() == 0


@thorough_only
def test_future_completes_even_if_unpickling_misbehaves(cluster):
    class FrozenError(Exception):
        def __setattr__(self, name, value):
            raise AttributeError(name)

    class UnpicklesAsStrError(Exception):
        def __reduce__(self):
            return str, ()

    class ExitsOnUnpickle:
        def __reduce__(self):
            return sys.exit, (3,)

    def throw(kind):
        raise kind

    with flurm.Executor(1) as executor:
        futures = [
            executor.submit(throw, FrozenError),
            executor.submit(throw, UnpicklesAsStrError),
            executor.submit(ExitsOnUnpickle),
        ]
        assert [type(future.exception(TIMEOUT_S)) for future in futures] == [FrozenError, flurm.Error, SystemExit]


@thorough_only
def test_result_survives_stdout_errors_and_forks_within_call(cluster):
    def run_in_fork(action):
        return os.waitstatus_to_exitcode(os.wait()[1]) if os.fork() else action()

    child_actions = [lambda: sys.exit(3), Path("nothing").stat, lambda: "of the fork"]
    assert flurm.map(run_in_fork, child_actions, max_workers=1, retries=0) == [3, 1, 0]
    with flurm.Executor(1, retries=0, output="/dev/full", env={"PYTHONUNBUFFERED": ""}) as executor:
        assert executor.submit(print, "finds no room").result() is None
        assert executor.submit(lambda: sys.stdout.close()).exception().strerror == "No space left on device"
        assert executor.submit(abs, -1).result() == 1


@thorough_only
def test_forked_program_cannot_submit_calls_or_keep_workers_alive(cluster):
    source = """if True:
        import flurm, os, sys, time
        with flurm.Executor(1) as executor:
            executor.submit(int).result()
            executor.submit(time.sleep, 1000)
            if os.fork():
                time.sleep(1000)
            try:
                executor.submit(int)
            except RuntimeError as error:
                print(executor.jobs[0], error, flush=True)
        sys.stdin.read()
    """
    with subprocess.Popen([sys.executable, "-c", source], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        job, message = program.stdout.readline().decode().split(" ", 1)
        program.kill()
        assert "cannot use an executor after a fork" in message
        assert flurm.job(job).wait(TIMEOUT_S) == 0


@thorough_only
def test_two_clusters_are_isolated_and_survive_exit_of_fork(cluster):
    source = """if True:
        import flurm, os, sys
        first = flurm.Cluster(os.environ["FLURM_CONF"])
        by_slurm_conf = flurm.Cluster(os.environ["SLURM_CONF"])
        with flurm.testing.cluster():
            if not os.fork():
                sys.exit(0)
            os.wait()
            job = first.submit("echo $FLURM_CONF $SLURM_CONF")
            print(*job.follow(), *by_slurm_conf.submit("echo $FLURM_CONF $SLURM_CONF", after=job).follow())
            assert flurm.submit("true").wait(120) == 0
            flurm.submit("true", after=job)
    """
    result = subprocess.run([sys.executable, "-c", source], capture_output=True, text=True)
    assert result.stdout.split() == [os.environ["FLURM_CONF"], *3 * [os.environ["SLURM_CONF"]]]
    assert "belongs to another cluster" in result.stderr.splitlines()[-1]


@thorough_only
@pytest.mark.parametrize("new_text", ["b", "two", "longer than before"])
def test_follow_restarts_when_job_truncates_output(cluster, new_text):
    lines = flurm.submit(f"echo one; {UNTIL_GO}; echo {new_text} > /dev/stderr").follow()
    assert next(lines) == "one\n"
    Path("go").touch()
    assert list(lines) == [f"{new_text}\n"]


@thorough_only
def test_error_names_files_that_job_cannot_open(cluster):
    with pytest.raises(flurm.JobFailed, match=r"did not run: node n1 could not write /\S+out or read /proc/none$"):
        flurm.submit("true", input="/proc/none").wait(check=True)
    with pytest.raises(flurm.Error, match=r"did not run: node n1 could not write /proc/slurm-\d+.out$"):
        list(flurm.submit("true", chdir="/proc").follow())
    with pytest.raises(flurm.WorkerLost, match="did not run: node n1 could not write /proc/slurm-"):
        flurm.map(abs, [1], chdir="/proc")


@thorough_only
def test_warns_when_no_node_fits_worker_job(cluster, caplog):
    with flurm.Executor(cpus=64) as executor:
        future = executor.submit(int)
        wait_until(lambda: "with the cluster's current configuration: PartitionConfig" in caplog.text)
        assert future.cancel()


@thorough_only
def test_worker_follows_sys_path_changes_after_chdir(cluster, tmp_path, monkeypatch):
    (tmp_path / "added").mkdir()
    (tmp_path / "added" / "added_later.py").write_text("def seven():\n    return 7\n")
    with flurm.Executor(1) as executor:
        executor.submit(abs, -1).result()
        monkeypatch.syspath_prepend("added")
        seven = __import__("added_later").seven
        monkeypatch.chdir("added")
        assert executor.submit(seven).result() == 7


def test_function_can_start_a_process_pool(cluster):
    def use_pool(values):
        with multiprocessing.Pool(2) as pool:
            return pool.map(abs, values)

    assert cluster.map(use_pool, [[-1, -2]], timeout=60) == [[1, 2]]
