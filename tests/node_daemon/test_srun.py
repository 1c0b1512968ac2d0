"""Debian's srun on a real slurmctld starts its tasks on flurmd. What is expected here is what it does on slurmd."""

import re
from pathlib import Path

import pytest

from tests.node_daemon.flurm_nodes import flurm_nodes, needs_slurmctld
from tests.thorough import thorough_only

pytestmark = needs_slurmctld


@pytest.fixture(scope="module", params=["22.05", pytest.param("24.11", marks=[pytest.mark.trixie, thorough_only])])
def slurm(request):
    with flurm_nodes(request.param) as cluster:
        yield cluster


def srun(slurm, command: str, user: str = "alice") -> tuple[str, str, int]:
    """What a command prints, its lines of both kinds sorted, and how it ends; on a cluster without other jobs."""
    slurm.await_idle()
    done = slurm.client(command, user=user)
    errors = re.sub(r"StepId=\d+\.\d+|STEP \d+\.\d+|AT [-0-9T:]+", "...", done.stderr)
    return *("".join(sorted(text.splitlines(keepends=True))) for text in (done.stdout, errors)), done.exit


def test_srun_runs_a_program_from_nothing_and_in_an_allocation(slurm):
    assert srun(slurm, "srun hostname") == ("ctl\n", "", 0)
    assert srun(slurm, "salloc -Q srun hostname") == ("ctl\n", "", 0)


def test_srun_runs_programs_in_a_batch_job(slurm):
    if slurm.foreign:
        pytest.skip("its nodes have the machine's own srun")
    script = 'srun hostname; srun -N1 -n1 sh -c "exit 7"; echo $?; srun -n1 -w n2 -N1 sh -c "echo \\$SLURM_STEP_ID"'
    done = slurm.client(f"sbatch --wait -N2 -o out --wrap '{script}'; cat out", user="alice")
    assert done.stdout.splitlines()[1:] == ["ctl", "ctl", "srun: error: n1: task 0: Exited with exit code 7", "7", "2"]


def test_a_message_to_a_batch_job_with_a_step_is_said_once(slurm):
    if slurm.foreign:
        pytest.skip("its nodes have the machine's own srun")
    line = "srun sh -c 'scontrol notify \\$SLURM_JOB_ID news; until grep -q news told; do sleep 0.1; done'"
    assert slurm.client(f'sbatch -Q -W -o told --wrap "{line}"; grep -c news told', user="alice").stdout == "1\n"


def test_tasks_on_several_nodes_know_their_places(slurm):
    places = "echo $SLURMD_NODENAME $SLURM_PROCID $SLURM_LOCALID $SLURM_NODEID $SLURM_GTIDS"
    expected = "0: n1 0 0 0 0,2\n1: n2 1 0 1 1,3\n2: n1 2 1 0 0,2\n3: n2 3 1 1 1,3\n"
    assert srun(slurm, f"srun -N2 -n4 -m cyclic -l sh -c '{places}'") == (expected, "", 0)
    assert srun(slurm, "srun -N4 -n8 -l hostname") == ("".join(f"{task}: ctl\n" for task in range(8)), "", 0)


@pytest.mark.parametrize(
    ("command", "said", "status"),
    [
        ("srun sh -c 'exit 3'", "srun: error: n1: task 0: Exited with exit code 3\n", 3),
        ("srun -n2 sh -c 'kill -SEGV $$'", "srun: error: n1: tasks 0-1: Segmentation fault\n", 139),
        ("srun /etc/passwd",
         "slurmstepd-n1: error: execve(): /etc/passwd: Permission denied\n"
         "srun: error: n1: task 0: Exited with exit code 13\n", 13),
        ("srun no-such-command",
         "slurmstepd-n1: error: execve(): no-such-command: No such file or directory\n"
         "srun: error: n1: task 0: Exited with exit code 2\n", 2),
        ("srun --chdir /no/such/dir true",
         "slurmstepd-n1: error: couldn't chdir to `/no/such/dir': No such file or directory: going to /tmp instead\n"
         * 2, 0),
    ],
)  # fmt: skip
def test_srun_tells_how_tasks_end(slurm, command, said, status):
    assert srun(slurm, command) == ("", said, status)


@pytest.mark.parametrize(
    ("command", "printed"),
    [
        ("echo x | srun -n2 -l cat", "0: x\n1: x\n"),
        ("echo x | srun -n2 -l -i 1 cat", "1: x\n"),
        ("echo x | srun -n2 -l -i none cat", ""),
        ("echo a > in.0; echo b > in.1; srun -n2 -l -i in.%t cat", "0: a\n1: b\n"),
        ("srun -n2 -o out.%t sh -c 'echo $SLURM_PROCID; echo e >&2'; cat out.0 out.1", "0\n1\ne\ne\n"),
        ("srun -n2 -o 1 sh -c 'echo $SLURM_PROCID'", "1\n"),
        ("srun -o a.%t echo a; srun --open-mode=append -o a.%t echo b; cat a.0", "a\nb\n"),
        ("srun -u -n2 -l sh -c 'test -t 1 && echo terminal'", "0: terminal\n1: terminal\n"),
        ("srun sh -c 'printf unfinished'", "unfinished"),
        ("printf '0 echo zero %%t %%o\\n1-2 echo more %%t %%o\\n' > mp; srun -n3 -O -l --multi-prog mp",
         "0: zero 0 0\n1: more 1 0\n2: more 2 1\n"),
        ("printf '#!/bin/sh\\necho export A=7; echo print hi' > tp; chmod +x tp; "
         "srun --task-prolog=$PWD/tp sh -c 'echo $A'", "7\nhi\n"),
    ],
)  # fmt: skip
def test_input_and_output_go_where_they_are_wanted(slurm, command, printed):
    assert srun(slurm, command) == (printed, "", 0)


ONE_FAILS_WHILE_ONE_OPENS = "cd $(mktemp -d -p .); mkdir o.0; mkfifo o.1; (sleep .5; cat o.1) & srun -n2 -o o.%t"


@pytest.mark.parametrize(
    "command", ["srun -n2 -o /proc/none/%t", ONE_FAILS_WHILE_ONE_OPENS, f"{ONE_FAILS_WHILE_ONE_OPENS} -K"]
)
def test_a_file_that_cannot_be_opened_launches_no_task(slurm, command):
    said = "".join(f"srun: error: task {task} launch failed: Slurmd could not connect IO\n" for task in (0, 1))
    assert srun(slurm, f"{command} hostname; kill $! 2>/dev/null; true") == ("", said, 0)


def test_a_step_that_is_cancelled_while_it_opens_its_files_was_killed(slurm):
    cancel = "until [ -e o.0 ]; do sleep .05; done; scancel $(squeue -h -s -o %i)"
    _, said, status = srun(slurm, f"cd $(mktemp -d -p .); mkfifo o.1; ({cancel}) & srun -n2 -o o.%t hostname")
    assert ("launch failed" in said, ": Killed\n" in said, status) == (False, True, 137)


def test_one_bad_exit_ends_the_others(slurm):
    _, said, status = srun(slurm, "srun -n2 -K sh -c 'test $SLURM_PROCID = 0 && exit 5; sleep 20'")
    assert "slurmstepd-n1: error: *** ... ON n1 CANCELLED ... ***\n" in said
    assert ("srun: error: n1: task 1: Terminated\n" in said, status) == (True, 143)


def test_the_first_task_has_the_terminal_of_srun(slurm):
    inner = "tty; stty size; : < /dev/tty && echo its own; exit 3"
    shell = f'stty cols 90 rows 33; srun --pty -n2 sh -c "{inner}"'
    done = slurm.client(f"script -qec '{shell}' /dev/null", user="alice")
    terminal, size, whose, *_ = done.stdout.replace("^@", "").splitlines()
    assert (terminal[:9], size, whose, done.exit) == ("/dev/pts/", "33 90", "its own", 3)


def test_tasks_of_a_heterogeneous_step_are_counted_through(slurm):
    places = "sh -c 'echo $SLURM_PROCID $SLURM_NODEID $SLURM_GTIDS'"
    assert srun(slurm, f"srun -l -n1 {places} : -n2 {places}")[0] == "0: 0 0 0\n1: 1 1 1,2\n2: 2 1 1,2\n"


def test_what_a_node_does_not_have_is_refused(slurm):
    assert "flurmd does not support mpi/cray_shasta" in srun(slurm, "srun --mpi=cray_shasta true")[1]


@pytest.fixture(scope="module")
def ranks(slurm):
    """A program that finds its fellows by PMI."""
    slurm.sandbox.write("/mnt/alice/ranks.py", (Path(__file__).parent / "ranks.py").read_text(), user="alice")
    return "srun --mpi=pmi2 -N2 -n4 python3 ranks.py"


@pytest.mark.parametrize(("version", "names"), [("1", "<0><1><2><3>"), ("2", "<0;;><1;;><2;;><3;;>")])
def test_the_tasks_of_an_mpi_program_find_each_other_over_several_nodes(slurm, ranks, version, names):
    assert srun(slurm, f"{ranks} {version}") == (f"{names}\n" * 4, "", 0)


def test_a_task_of_an_mpi_program_may_end_all_of_them(slurm, ranks):
    _, said, status = srun(slurm, f"{ranks} 2 abort")
    assert ("slurmstepd-n2: error: task 3 has aborted the step: enough\n" in said, status) == (True, 137)


def test_what_is_no_pmi_costs_only_who_says_it(slurm, ranks):
    assert srun(slurm, f"{ranks.replace('-N2 -n4', '-n1')} 2 nonsense") == ("''\n", "", 0)


def test_signals_reach_the_steps_that_they_are_for(slurm):
    waiting = "rm -f out; srun -n2 sh -c 'trap \"echo heard\" USR1; echo begun; while :; do sleep 0.1; done' > out & "
    began = "until grep -c begun out | grep -q 2; do sleep 0.1; done; id=$(squeue -h{} -u alice -o %i); "
    heard = "until grep -c heard out | grep -q 2; do sleep 0.1; done; scancel $id; wait; squeue -hs"
    for steps in ("", "s"):  # the job's number, then the step's
        assert srun(slurm, waiting + began.format(steps) + "scancel -s USR1 $id; " + heard)[::2] == ("", 0)


def test_a_prolog_that_fails_launches_nothing(slurm):
    slurm.sandbox.write("/mnt/prolog-fails", "")
    _, said, status = srun(slurm, "srun -N2 -n2 hostname")
    slurm.sandbox.run(["rm", "/mnt/prolog-fails"])
    failed = "srun: error: Task launch for ... failed on node n{}: Job prolog failed\n"
    assert (failed.format(1) + failed.format(2) in said, status) == (True, 182)
    slurm.client("for node in n1 n2; do scontrol update nodename=$node state=resume; done")


def test_many_wide_steps_begin_at_once(slurm):
    """Their launches are handed on from node to node, and none may be refused for that."""
    steps = "for i in $(seq 8); do srun -N4 --overlap --mem=1 echo $i & done; wait"
    assert srun(slurm, f"salloc -Q -N4 sh -c '{steps}' | sort | uniq -c | sed 's/ *//'")[::2] == (
        "".join(f"4 {step}\n" for step in range(1, 9)), 0,
    )  # fmt: skip


def test_a_program_is_sent_to_its_nodes_first(slurm):
    sent = 'srun -N2 -n2 --bcast=$PWD/sent/ readlink /proc/self/exe | sed "s/70[0-9]*.0/J/"'
    assert srun(slurm, f"mkdir sent; {sent}") == (
        "/mnt/alice/sent/slurm_bcast_J_n1\n/mnt/alice/sent/slurm_bcast_J_n2\n", "", 0,
    )  # fmt: skip


def test_a_large_file_arrives_as_it_is(slurm):
    made = "(seq 400000; head -c 3000000 /dev/urandom) > large"
    sent = "salloc -Q -N1 sh -c 'sbcast -C -s 1m large $PWD/packed; sbcast large $PWD/plain'"
    assert srun(slurm, f"{made}; {sent}; cmp large packed && cmp large plain && echo alike")[0] == "alike\n"


def test_srun_hears_of_its_tasks_though_the_node_daemon_was_killed_meanwhile(slurm):
    slurm.await_idle()
    waiting = "echo begun; until test -e go; do sleep 0.1; done; echo went on; exit 6"
    slurm.client(f"rm -f go; (srun -w n1 -n2 sh -c '{waiting}'; echo $?) > survivor 2>&1 & disown", user="alice")
    slurm.await_text("/mnt/alice/survivor", "begun\nbegun")
    slurm.kill_node("n1")
    slurm.client("touch go", user="alice")
    slurm.await_text("/mnt/alice/survivor", "went on\nwent on")
    slurm.start_node("n1")
    slurm.await_text("/mnt/alice/survivor", "Exited with exit code 6\n6\n")
    told = slurm.client("grep -oP 'n1: \\K.*(?=: Exited with exit code 6)' /mnt/alice/survivor | sort").stdout
    assert told in ("tasks 0-1\n", "task 0\ntask 1\n"), "they may end a look apart"


@thorough_only
def test_a_step_with_more_open_files_than_select_knows_is_labelled_and_cancelled(slurm):
    # srun gives a cancelled step KillWait and 2 s to end, which so many tasks do not always do on a busy machine
    patient = "sed s/^KillWait=.*/KillWait=60/ /etc/slurm/slurm.conf > patient.conf; SLURM_CONF=$PWD/patient.conf"
    step = f"{patient} srun -O -N1 -n512 -l -o wide%t sh -c 'echo hi; exec sleep 300'; echo $?"
    begun = "for n in $(seq 140); do [ $(cat wide* | grep -c hi) = 512 ] && break; sleep 0.5; done"
    cancel = "scancel $(squeue -h -s -o %i | grep '[.]0')"
    slurm.await_idle()
    line = f"touch wide0; ({step}) & {begun}; {cancel}; wait; grep -c CANCELLED wide0; rm wide*"
    done = slurm.client(line, user="alice", timeout_s=180)
    assert done.stdout == "137\n1\n" and "tasks 0-511: Killed" in done.stderr, done.stderr


@pytest.mark.parametrize("option", ["-K", pytest.param("-W1", marks=thorough_only)])
def test_a_step_has_the_status_of_the_task_for_which_the_others_were_ended(slurm, option):
    job = srun(slurm, "salloc -Q -N1 -n2 --no-shell; squeue -h -o %i")[0].strip()
    slurm.client(f"srun --jobid={job} -n2 {option} sh -c 'test $SLURM_PROCID = 1 && exit 5; sleep 20'", user="alice")
    try:
        slurm.await_text(f"<(scontrol -d show job {job})", "DerivedExitCode=5:0")
    finally:
        slurm.client(f"scancel {job}")


def test_an_epilog_follows_its_own_task_and_outlasts_the_end_of_the_others(slurm):
    epilog = "#!/bin/sh\n: > after$SLURM_PROCID; until [ -e ended ]; do sleep .05; done; echo clean >&2\n"
    slurm.sandbox.write("/mnt/tidy", epilog, mode=0o755)
    second = 'until [ -e after0 ]; do sleep .05; done; trap ": > ended; exit" TERM; echo $SLURM_JOB_ID.0 > step'
    cancel = "until [ -s step ]; do sleep .05; done; scancel -s TERM $(cat step); wait"
    step = f"srun -N1 -n2 --task-epilog=/mnt/tidy sh -c '[ $SLURM_PROCID = 0 ] && exit; {second}; sleep 20 & wait'"
    assert srun(slurm, f"cd $(mktemp -d -p .); {step} & {cancel}")[1].count("clean\n") == 2


@pytest.mark.parametrize(
    ("command", "written"),
    [
        ("srun -u {} timeout 9 sh -c 'printf 1%%; until [ -s o0 ]; do sleep .05; done'", "0: 1%\n"),
        ("SLURM_RLIMIT_DATA=4000000 srun --propagate=CORE {} echo small", "0: small\n"),
        ("srun --task-epilog=/mnt/late {} true", "late\n"),
    ],
)
def test_labels_keep_nothing_out_of_a_file(slurm, command, written):
    slurm.sandbox.write("/mnt/late", "#!/bin/sh\nsleep .2; echo late >&2\n", mode=0o755)
    assert srun(slurm, f"{command.format('-l -o o%t')} && cat o0") == (written, "", 0)


@pytest.mark.parametrize(
    ("mode", "said"), [(0o644, "/mnt/bin/dos: Permission denied"), (0o755, "bad interpreter(/bin/sh^M)")]
)
def test_a_program_that_is_there_is_not_said_to_be_missing(slurm, mode, said):
    slurm.sandbox.write("/mnt/bin/dos", "#!/bin/sh\r\n", mode=mode)
    assert said in srun(slurm, "PATH=$PATH:/mnt/bin srun dos")[1]
