"""Jobs and calls on the cluster of the pytest fixture. One file, so that the everyday run starts one cluster."""

import asyncio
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
from flurm.api import crew
from flurm.client.texts import user_name
from tests.api import manual
from tests.api.waiting import PATIENCE_S, until
from tests.thorough import thorough_only

UNTIL_GO = "until [ -e go ]; do sleep 0.05; done"


def test_the_examples_of_the_manual_hold(cluster):
    exec(manual.PROGRAM, {"__name__": "__main__"})


def test_a_job_has_what_it_asks_for_and_tells_how_it_stands(cluster, tmp_path):
    began = datetime.now(UTC).replace(microsecond=0)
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
    assert began <= info.submitted <= info.started
    assert flurm.nodes() == [flurm.NodeInfo("n1", "MIXED", (), None, 4, 2, 16384, 1500, 2, 1, ())]
    with pytest.raises(TimeoutError, match=f"job {job} is RUNNING"):
        job.wait(0.01)
    Path("go").touch()
    assert (job.wait(), job.state, job.exit_code, job) == (3, "FAILED", 3, flurm.job(str(job.id)))


def test_a_failed_job_shows_the_end_of_its_errors(cluster):
    job = flurm.submit(["sh", "-c", r"printf 'out\377'; seq 100 >&2; echo $0 >&2; exit 2", "a; b"], error="errors")
    with pytest.raises(flurm.JobFailed, match=r"(?s)is FAILED, exit code 2\n  \| 92\n.*\| a; b$") as raised:
        job.wait(check=True)
    assert raised.value.info.id == job.id
    assert (job.output_bytes(), list(job.follow())) == (b"out\xff", ["out\ufffd"])
    assert job.output("stderr").startswith("1\n2\n")


def test_a_job_after_one_that_fails_is_cancelled(cluster):
    first = flurm.submit(f"{UNTIL_GO}; exit 1")
    second = flurm.submit("true", after=[first])
    Path("go").touch()
    assert (second.wait(), second.state) == (1, "CANCELLED")


def test_a_scripts_own_lines_count_where_nothing_else_is_said(cluster, monkeypatch):
    Path("job.sh").write_text("#!/bin/sh\n#SBATCH --hold -c 3 --mem=1G -J own -t 5\ntrue\n")
    monkeypatch.setenv("SBATCH_TIMELIMIT", "7")
    info = flurm.submit(Path("job.sh"), mem_mb=300).info()
    assert (info.name, info.cpus, info.mem_mib, info.time_limit) == ("own", 3, 300, timedelta(minutes=7))
    assert (info.reason, info.started, info.nodes) == ("JobHeldUser", None, ())


def test_tasks_of_an_array_are_listed_and_cancelled_each_by_itself(cluster):
    array = flurm.submit("true", array=range(3), hold=True, name="sweep")
    assert [str(each) for each in flurm.jobs(name="sweep", user=os.getuid(), partition="debug")] == [
        f"{array}_{n}" for n in range(3)
    ]
    flurm.cancel(task := flurm.job(flurm.jobs()[1]))
    assert (task.wait(), task.state, task.output(), array.state) == (1, "CANCELLED", "", "PENDING")
    assert [each.task_id for each in flurm.jobs()] == [0, 2]
    with pytest.raises(flurm.Error, match="is an array"):
        array.output()
    with pytest.raises(flurm.NoSuchJob, match="job 999999 was not found"):
        flurm.cancel(999999, array)
    assert array.wait() == 1
    assert {each.state for each in flurm.jobs(name="sweep", state="all")} == {"CANCELLED"}
    array.cancel()


def test_a_job_travels_in_a_pickle_without_the_key(cluster):
    job = cluster.submit("true", hold=True)
    pickled = pickle.dumps([job, cluster.submit])
    assert pickle.loads(pickled)[0] == job and b"protocol.auth" not in pickled


def test_a_signal_reaches_the_script(cluster):
    job = flurm.submit(f"trap 'exit 7' USR1; echo ready; {UNTIL_GO}")
    next(job.follow())
    job.signal(signal.SIGUSR1)
    assert job.wait() == 7


def test_what_the_cluster_refuses_is_told_in_its_words(cluster):
    with pytest.raises(flurm.Refused, match="nowhere") as raised:
        flurm.submit("true", partition="nowhere")
    assert raised.value.number == 2000
    with pytest.raises(flurm.Refused, match="nowhere"):
        flurm.map(abs, [1], partition="nowhere")
    assert flurm.jobs() == []


def test_who_has_another_key_is_told_so(cluster, tmp_path):
    Path("munge.key").touch(0o600)
    Path("munge.key").write_bytes(b"another" * 9)
    Path("flurm.toml").write_text(cluster.config.read_text())
    with pytest.raises(flurm.Refused, match=f"rejected the credential created with the key {tmp_path}"):
        flurm.Cluster("flurm.toml").jobs()


@thorough_only
def test_whose_token_is_refused_is_told_that_it_may_have_expired(cluster, monkeypatch):
    scontrol = [sys.executable, "-m", "flurm.cli.main", "scontrol"]
    token = subprocess.check_output([*scontrol, "token", "lifespan=1"], text=True)
    monkeypatch.setenv(*token.strip().split("=", 1))
    time.sleep(2.1)
    with pytest.raises(flurm.Refused, match="SLURM_JWT: the token has expired"):
        flurm.jobs()
    said = subprocess.run([*scontrol, "show", "jobs"], capture_output=True, text=True, check=False).stderr
    assert "SLURM_JWT: the token has expired" in said


def test_many_calls_share_few_jobs_and_leave_nothing(cluster):
    assert flurm.map(lambda x, y: x + y, range(500), range(500), max_workers=1, name="many") == list(range(0, 1000, 2))
    assert len(flurm.jobs(state="all", name="many")) == 1
    until(lambda: not flurm.jobs() and not any(re.search(": .* workers?$", it.name) for it in threading.enumerate()))
    assert list(Path().iterdir()) == []
    assert flurm.map(abs, []) == []


def test_what_a_call_raises_is_raised_here_and_the_worker_goes_on(cluster):
    class Odd(Exception):
        def __init__(self, one, other):
            super().__init__(f"{one} and {other}")

    def fail(error):
        raise error()

    with flurm.Executor(1) as executor:
        worker = executor.submit(os.getpid).result()
        error = executor.submit(lambda: 1 / 0).exception()
        assert isinstance(error, ZeroDivisionError) and "in <lambda>" in error.__notes__[0]
        assert "Odd: 1 and 2" in str(executor.submit(fail, lambda: Odd(1, 2)).exception())
        assert isinstance(executor.submit(sys.exit, 3).exception(), SystemExit)
        assert "cannot pickle" in str(executor.submit(threading.Lock).exception())
        with pytest.raises(TypeError, match="cannot pickle"):
            executor.submit(id, threading.Lock())
        assert executor.submit(os.getenv, "FLURM_WORKER").result() is None
        assert list(executor.map(len, [b"x" * 3_000_000, b"", b"ab"], chunksize=2)) == [3_000_000, 0, 2]
        assert executor.submit(os.getpid).result() == worker
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(abs, 1)


def test_a_call_that_kills_its_worker_is_tried_again_and_costs_no_other(cluster):
    def crash():
        with Path("tries").open("a") as tries:
            tries.write("x")
        os.kill(os.getpid(), signal.SIGKILL)

    with flurm.Executor(1, retries=1) as executor:
        bad, good = executor.submit(crash), executor.submit(abs, -1)
        with pytest.raises(flurm.WorkerLost, match=r"(?s)died 2 times.*signal 9"):
            bad.result()
        assert (good.result(), Path("tries").read_text()) == (1, "xx")


def test_workers_that_cannot_start_say_why_and_are_not_submitted_for_ever(cluster):
    with flurm.Executor(1, python="/no/python") as executor:
        with pytest.raises(flurm.WorkerLost, match=r"(?s)before its worker connected.*/no/python"):
            executor.submit(abs, 1).result()
        with pytest.raises(BrokenExecutor):
            executor.submit(abs, 1)


def test_who_does_not_know_the_secret_gets_no_call_and_holds_nobody_up(cluster):
    with flurm.Executor(1) as executor:
        door = executor._door
        assert door._listener.getsockname()[0] == "127.0.0.1"
        with (
            socket.create_connection(("127.0.0.1", door.port)),
            socket.create_connection(("127.0.0.1", door.port)) as it,
        ):
            future = executor.submit(abs, -1)
            it.sendall(bytes(32 + 8 + 32))
            assert len(it.makefile("rb").read()) == 32 + 8 + 32 + 32  # chance, and the empty frame
            assert future.result() == 1


def test_abort_ends_calls_that_run_and_those_that_wait(cluster):
    executor = flurm.Executor(1)
    running, waiting = executor.submit(time.sleep, 1000), executor.submit(abs, 1)
    until(running.running)
    executor.abort()
    assert waiting.cancelled() and isinstance(running.exception(), CancelledError)
    until(lambda: not flurm.jobs())


def test_asyncio_waits_for_many_jobs_and_a_cancelled_wait_leaves_its_job(cluster):
    async def story():
        job = await flurm.aio.submit("echo one; printf two", hold=True)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(job.wait(), 0.05)
        assert [each.id for each in await flurm.aio.jobs()] == [job.id]
        other = await flurm.aio.submit("echo one; printf two", dependency=f"afterany:{job}")
        await flurm.aio.cancel(job)
        assert [line async for line in flurm.aio.job(other.id).follow()] == ["one\n", "two"]
        assert ((await job.info()).state, await other.tasks()) == ("CANCELLED", [other])
        assert [node.name for node in await flurm.aio.nodes()] == ["n1"]

    asyncio.run(story())


@thorough_only
def test_a_cancelled_map_of_asyncio_ends_its_jobs(cluster):
    async def story():
        task = asyncio.create_task(flurm.aio.map(lambda _: (Path("begun").touch(), time.sleep(1000)), range(9)))
        await asyncio.to_thread(until, Path("begun").exists)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(story())
    until(lambda: not flurm.jobs())


@thorough_only
def test_the_first_failure_of_a_map_gives_up_the_rest(cluster):
    with pytest.raises(ZeroDivisionError):
        flurm.map(lambda x: time.sleep(1000) if x else 1 / x, range(50), max_workers=6)
    with pytest.raises(TimeoutError):
        flurm.map(time.sleep, [1000], timeout=0.1)
    until(lambda: not flurm.jobs())


@thorough_only
def test_the_tasks_of_one_job_are_workers(cluster):
    def meet(_):
        Path(f"task{os.environ['SLURM_PROCID']}").touch()
        while len(list(Path().glob("task*"))) < 2:
            time.sleep(0.02)
        return os.environ["SLURM_JOB_ID"], os.environ["SLURM_CPUS_PER_TASK"]

    ((job_id, cpus),) = set(flurm.map(meet, range(2000), ntasks=2, cpus=2))
    assert (flurm.job(job_id).info().cpus, cpus) == (4, "2")


@thorough_only
def test_workers_wait_for_other_jobs_have_their_variables_and_may_submit_themselves(cluster):
    first = flurm.submit("echo first")

    def second(_):
        job = flurm.submit("echo $WORD")
        return job.wait(), first.output(), job.output()

    assert flurm.map(second, [1], after=first, env={"WORD": "second"}) == [(0, "first\n", "second\n")]


@thorough_only
def test_a_module_beside_the_program_is_found_and_what_calls_print_is_kept(cluster, tmp_path, monkeypatch):
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib" / "beside_it.py").write_text("def say(word):\n    print(word)\n")
    monkeypatch.syspath_prepend(tmp_path / "lib")
    with flurm.Executor(1) as executor:
        executor.submit(__import__("beside_it").say, "hello").result()
        (job,) = executor.jobs
    assert (job.wait(), job.output()) == (0, "hello\n")


@thorough_only
def test_idle_workers_leave_and_others_come_for_the_next_call(cluster, monkeypatch):
    monkeypatch.setattr(crew, "IDLE_S", 0.2)
    with flurm.Executor(1) as executor:
        first = executor.submit(os.getenv, "SLURM_JOB_ID").result()
        assert flurm.job(first).wait() == 0
        assert executor.submit(os.getenv, "SLURM_JOB_ID").result() != first


@thorough_only
def test_a_job_that_ends_under_a_call_is_replaced_and_one_that_is_cancelled_is_not(cluster):
    def slow_once():
        if not Path("begun").exists():
            Path("begun").write_text(os.environ["SLURM_JOB_ID"])
            os.kill(os.getppid(), signal.SIGKILL)
            time.sleep(1000)
        return int(os.environ["SLURM_JOB_ID"])

    with flurm.Executor(1) as executor:
        future = executor.submit(slow_once)
        second, first = flurm.job(future.result()), flurm.job(Path("begun").read_text())
        assert (first.state, second != first) == ("FAILED", True)
        future = executor.submit(time.sleep, 1000)
        until(future.running)
        flurm.cancel(until(lambda: flurm.jobs(state="running")))
        with pytest.raises(flurm.WorkerLost, match="was cancelled"):
            future.result()


def flurm_command(*words):
    return subprocess.run([sys.executable, "-m", "flurm.cli.main", *words], check=True, capture_output=True, text=True)


@thorough_only
@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL])
def test_workers_end_with_their_program(cluster, how):
    source = (
        "import flurm, pathlib, signal, time\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
        "flurm.map(lambda _: (pathlib.Path('begun').touch(), time.sleep(1000)), range(9), max_workers=5)"
    )
    with subprocess.Popen([sys.executable, "-c", source], stderr=subprocess.DEVNULL) as program:
        until(Path("begun").exists)
        program.send_signal(how)
    until(lambda: not flurm.jobs())


@thorough_only
def test_a_program_ends_when_its_calls_have_been_made(cluster):
    source = "import flurm, pathlib\nflurm.Executor().submit(pathlib.Path('made').touch)"
    subprocess.run([sys.executable, "-c", source], check=True, timeout=PATIENCE_S)
    assert Path("made").exists()


@thorough_only
def test_slurms_own_commands_mean_the_cluster_too(cluster):
    done = subprocess.run(["sbatch", "--parsable", "--wrap", "echo theirs"], check=True, capture_output=True, text=True)
    assert list(flurm.job(done.stdout).follow()) == ["theirs\n"]


@thorough_only
def test_programs_find_our_commands_by_slurms_names(cluster, tmp_path):
    programs = tmp_path / "our bin"
    programs.mkdir()
    (programs / "squeue").write_text("Slurm's")
    with pytest.raises(subprocess.CalledProcessError) as refused:
        flurm_command("install-links", "--clients", str(programs))
    assert "was not installed by FLURM" in refused.value.stderr
    assert [each.name for each in programs.iterdir()] == ["squeue"]
    for more in (["--force"], []):
        flurm_command("install-links", "--clients", *more, str(programs))
    line = "sbatch -QH -J 'two words' --wrap true && squeue -ho %j"
    done = subprocess.run(
        ["/bin/sh", "-c", line], env=os.environ | {"PATH": str(programs)}, capture_output=True, check=True
    )
    assert done.stdout == b"two words\n"


@thorough_only
def test_declared_gpus_without_cards_are_counted_and_not_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flurm.testing.cluster(gpus=2):
        job = flurm.submit("echo ${CUDA_VISIBLE_DEVICES-unset}", gpus=2)
        assert (job.wait(), job.info().gpus, job.output()) == (0, 2, "unset\n")


@thorough_only
def test_a_job_that_the_controller_has_forgotten_is_had_from_the_history(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flurm.testing.cluster(toml="min_job_age = 2"):
        job = flurm.submit("echo kept; exit 4", output="out.%j", cpus=2, mem=100)
        array = flurm.submit("exit $((2 - SLURM_ARRAY_TASK_ID))", array="0-2")
        until(lambda: not flurm.jobs(state="all"))
        assert (job.wait(), job.output(), job.info().cpus, job.info().mem_mib) == (4, "kept\n", 2, 100)
        assert (array.wait(), [each.exit_code for each in array.tasks()]) == (2, [2, 1, 0])
        job.cancel()
        assert flurm_command("logs", str(job)).stdout == "kept\n"
        assert flurm_command("why", str(job)).stdout == f"Job {job} is not pending: it is FAILED.\n"


@thorough_only
def test_a_wait_outlasts_a_controller_that_does_not_answer(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flurm.testing.cluster(toml="message_timeout = 1") as cluster:
        job = flurm.submit(UNTIL_GO)
        own = {each.pid for each in psutil.Process().children(recursive=True)}
        (controller,) = (
            each for each in psutil.process_iter(["cmdline"])
            if each.pid in own and {"foreground", str(cluster.config)} <= set(each.info["cmdline"] or ())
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
def test_a_call_has_its_outcome_whatever_unpickling_makes_of_it(cluster):
    class Frozen(Exception):
        def __setattr__(self, name, value):
            raise AttributeError(name)

    class NoneAtAll(Exception):
        def __reduce__(self):
            return str, ()

    class Exits:
        def __reduce__(self):
            return sys.exit, (3,)

    def throw(kind):
        raise kind

    with flurm.Executor(1) as executor:
        futures = [executor.submit(throw, Frozen), executor.submit(throw, NoneAtAll), executor.submit(Exits)]
        assert [type(each.exception(PATIENCE_S)) for each in futures] == [Frozen, flurm.Error, SystemExit]


@thorough_only
def test_a_result_outlasts_the_output_and_a_fork_of_the_call_does_not_answer(cluster):
    def forks(then):
        return os.waitstatus_to_exitcode(os.wait()[1]) if os.fork() else then()

    ends = [lambda: sys.exit(3), Path("nothing").stat, lambda: "of the fork"]
    assert flurm.map(forks, ends, max_workers=1, retries=0) == [3, 1, 0]
    with flurm.Executor(1, retries=0, output="/dev/full", env={"PYTHONUNBUFFERED": ""}) as executor:
        assert executor.submit(print, "finds no room").result() is None
        assert executor.submit(lambda: sys.stdout.close()).exception().strerror == "No space left on device"
        assert executor.submit(abs, -1).result() == 1


@thorough_only
def test_a_fork_of_the_program_is_refused_calls_and_keeps_no_worker_alive(cluster):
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
        job, said = program.stdout.readline().decode().split(" ", 1)
        program.kill()
        assert "cannot use an executor after a fork" in said
        assert flurm.job(job).wait(PATIENCE_S) == 0


@thorough_only
def test_two_clusters_are_kept_apart_and_a_fork_ends_none(cluster):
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
    done = subprocess.run([sys.executable, "-c", source], capture_output=True, text=True)
    assert done.stdout.split() == [os.environ["FLURM_CONF"], *3 * [os.environ["SLURM_CONF"]]]
    assert "belongs to another cluster" in done.stderr.splitlines()[-1]


@thorough_only
@pytest.mark.parametrize("after", ["b", "two", "longer than before"])
def test_output_that_the_job_has_cut_off_is_followed_from_its_beginning(cluster, after):
    lines = flurm.submit(f"echo one; {UNTIL_GO}; echo {after} > /dev/stderr").follow()
    assert next(lines) == "one\n"
    Path("go").touch()
    assert list(lines) == [f"{after}\n"]


@thorough_only
def test_a_job_that_cannot_open_its_files_says_which(cluster):
    with pytest.raises(flurm.JobFailed, match=r"did not run: node n1 could not write /\S+out or read /proc/none$"):
        flurm.submit("true", input="/proc/none").wait(check=True)
    with pytest.raises(flurm.Error, match=r"did not run: node n1 could not write /proc/slurm-\d+.out$"):
        list(flurm.submit("true", chdir="/proc").follow())
    with pytest.raises(flurm.WorkerLost, match="did not run: node n1 could not write /proc/slurm-"):
        flurm.map(abs, [1], chdir="/proc")


@thorough_only
def test_workers_that_no_node_is_large_enough_for_are_told_of(cluster, caplog):
    with flurm.Executor(cpus=64) as executor:
        future = executor.submit(int)
        until(lambda: "with the cluster's current configuration: PartitionConfig" in caplog.text)
        assert future.cancel()


@thorough_only
def test_a_worker_follows_the_path_of_the_program_which_may_have_left_its_directory(cluster, tmp_path, monkeypatch):
    (tmp_path / "added").mkdir()
    (tmp_path / "added" / "added_later.py").write_text("def seven():\n    return 7\n")
    with flurm.Executor(1) as executor:
        executor.submit(abs, -1).result()
        monkeypatch.syspath_prepend("added")
        seven = __import__("added_later").seven
        monkeypatch.chdir("added")
        assert executor.submit(seven).result() == 7
