"""Runs Debian's srun with a real slurmctld on flurmd nodes. The expected results are slurmd's."""

import re
from pathlib import Path

import pytest

from tests.support.flurmd.slurmctld_cluster import needs_slurmctld, start_slurmctld_with_flurmd
from tests.thorough import thorough_only

pytestmark = needs_slurmctld
host_release_only = pytest.mark.deselect(when=lambda slurm: slurm != "22.05")
"""Marks a test that calls srun in a batch script, where only the host's own release is available."""


@pytest.fixture(scope="module", params=["22.05", pytest.param("24.11", marks=[pytest.mark.trixie, thorough_only])])
def slurm(request):
    with start_slurmctld_with_flurmd(request.param) as cluster:
        yield cluster


def srun(slurm, command: str, user: str = "alice") -> tuple[str, str, int]:
    """Run a command on an idle cluster, and return its stdout, stderr and exit code.

    Lines are sorted, and step ids and times in stderr are masked.
    """
    slurm.wait_until_idle()
    result = slurm.client(command, user=user)
    errors = re.sub(r"StepId=\d+\.\d+|STEP \d+\.\d+|AT [-0-9T:]+", "...", result.stderr)
    return *("".join(sorted(text.splitlines(keepends=True))) for text in (result.stdout, errors)), result.exit


def test_srun_runs_standalone_and_inside_allocation(slurm):
    assert srun(slurm, "srun hostname") == ("ctl\n", "", 0)
    assert srun(slurm, "salloc -Q srun hostname") == ("ctl\n", "", 0)


@host_release_only
def test_srun_runs_programs_in_a_batch_job(slurm):
    script = 'srun hostname; srun -N1 -n1 sh -c "exit 7"; echo $?; srun -n1 -w n2 -N1 sh -c "echo \\$SLURM_STEP_ID"'
    result = slurm.client(f"sbatch --wait -N2 -o out --wrap '{script}'; cat out", user="alice")
    assert result.stdout.splitlines()[1:] == [
        "ctl",
        "ctl",
        "srun: error: n1: task 0: Exited with exit code 7",
        "7",
        "2",
    ]


@host_release_only
def test_notification_to_batch_job_with_step_is_printed_once(slurm):
    line = "srun sh -c 'scontrol notify \\$SLURM_JOB_ID news; until grep -q news told; do sleep 0.1; done'"
    assert slurm.client(f'sbatch -Q -W -o told --wrap "{line}"; grep -c news told', user="alice").stdout == "1\n"


def test_tasks_on_several_nodes_get_correct_rank_variables(slurm):
    print_ids = "echo $SLURMD_NODENAME $SLURM_PROCID $SLURM_LOCALID $SLURM_NODEID $SLURM_GTIDS"
    expected = "0: n1 0 0 0 0,2\n1: n2 1 0 1 1,3\n2: n1 2 1 0 0,2\n3: n2 3 1 1 1,3\n"
    assert srun(slurm, f"srun -N2 -n4 -m cyclic -l sh -c '{print_ids}'") == (expected, "", 0)
    assert srun(slurm, "srun -N4 -n8 -l hostname") == ("".join(f"{task}: ctl\n" for task in range(8)), "", 0)


@pytest.mark.parametrize(
    ("command", "stderr", "status"),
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
def test_srun_reports_task_errors_and_exit_status(slurm, command, stderr, status):
    assert srun(slurm, command) == ("", stderr, status)


@pytest.mark.parametrize(
    ("command", "stdout"),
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
def test_io_redirection_options(slurm, command, stdout):
    assert srun(slurm, command) == (stdout, "", 0)


ONE_FAILS_WHILE_ONE_OPENS = "cd $(mktemp -d -p .); mkdir o.0; mkfifo o.1; (sleep .5; cat o.1) & srun -n2 -o o.%t"


@pytest.mark.parametrize(
    "command", ["srun -n2 -o /proc/none/%t", ONE_FAILS_WHILE_ONE_OPENS, f"{ONE_FAILS_WHILE_ONE_OPENS} -K"]
)
def test_a_file_that_cannot_be_opened_launches_no_task(slurm, command):
    stderr = "".join(f"srun: error: task {task} launch failed: Slurmd could not connect IO\n" for task in (0, 1))
    assert srun(slurm, f"{command} hostname; kill $! 2>/dev/null; true") == ("", stderr, 0)


def test_step_cancelled_while_opening_files_is_reported_killed(slurm):
    cancel = "until [ -e o.0 ]; do sleep .05; done; scancel $(squeue -h -s -o %i)"
    _, stderr, status = srun(slurm, f"cd $(mktemp -d -p .); mkfifo o.1; ({cancel}) & srun -n2 -o o.%t hostname")
    assert ("launch failed" in stderr, ": Killed\n" in stderr, status) == (False, True, 137)


def test_kill_on_bad_exit_terminates_other_tasks(slurm):
    _, stderr, status = srun(slurm, "srun -n2 -K sh -c 'test $SLURM_PROCID = 0 && exit 5; sleep 20'")
    assert "slurmstepd-n1: error: *** ... ON n1 CANCELLED ... ***\n" in stderr
    assert ("srun: error: n1: task 1: Terminated\n" in stderr, status) == (True, 143)


def test_pty_gives_first_task_a_terminal(slurm):
    inner = "tty; stty size; : < /dev/tty && echo its own; exit 3"
    shell = f'stty cols 90 rows 33; srun --pty -n2 sh -c "{inner}"'
    result = slurm.client(f"script -qec '{shell}' /dev/null", user="alice")
    terminal, size, controlling_tty, *_ = result.stdout.replace("^@", "").splitlines()
    assert (terminal[:9], size, controlling_tty, result.exit) == ("/dev/pts/", "33 90", "its own", 3)


def test_hetjob_tasks_are_numbered_across_components(slurm):
    print_ids = "sh -c 'echo $SLURM_PROCID $SLURM_NODEID $SLURM_GTIDS'"
    assert srun(slurm, f"srun -l -n1 {print_ids} : -n2 {print_ids}")[0] == "0: 0 0 0\n1: 1 1 1,2\n2: 2 1 1,2\n"


def test_unsupported_mpi_type_is_rejected(slurm):
    assert "flurmd does not support mpi/cray_shasta" in srun(slurm, "srun --mpi=cray_shasta true")[1]


@pytest.fixture(scope="module")
def ranks(slurm):
    """Install the PMI test program and return an srun command that runs it with four tasks."""
    slurm.sandbox.write(
        "/mnt/alice/ranks.py", (Path(__file__).parents[2] / "support/flurmd/ranks.py").read_text(), user="alice"
    )
    return "srun --mpi=pmi2 -N2 -n4 python3 ranks.py"


@pytest.mark.parametrize(("version", "names"), [("1", "<0><1><2><3>"), ("2", "<0;;><1;;><2;;><3;;>")])
def test_pmi_key_value_exchange_works_across_nodes(slurm, ranks, version, names):
    assert srun(slurm, f"{ranks} {version}") == (f"{names}\n" * 4, "", 0)


def test_pmi_abort_kills_all_tasks(slurm, ranks):
    _, stderr, status = srun(slurm, f"{ranks} 2 abort")
    assert ("slurmstepd-n2: error: task 3 has aborted the step: enough\n" in stderr, status) == (True, 137)


def test_malformed_pmi_request_only_closes_senders_connection(slurm, ranks):
    assert srun(slurm, f"{ranks.replace('-N2 -n4', '-n1')} 2 nonsense") == ("''\n", "", 0)


def test_signal_reaches_step_by_job_id_and_by_step_id(slurm):
    start_step = (
        "rm -f out; srun -n2 sh -c 'trap \"echo heard\" USR1; echo begun; while :; do sleep 0.1; done' > out & "
    )
    await_start = "until grep -c begun out | grep -q 2; do sleep 0.1; done; id=$(squeue -h{} -u alice -o %i); "
    await_signal = "until grep -c heard out | grep -q 2; do sleep 0.1; done; scancel $id; wait; squeue -hs"
    for steps in ("", "s"):  # First by job id, then by step id.
        assert srun(slurm, start_step + await_start.format(steps) + "scancel -s USR1 $id; " + await_signal)[::2] == (
            "",
            0,
        )


def test_a_prolog_that_fails_launches_nothing(slurm):
    slurm.sandbox.write("/mnt/prolog-fails", "")
    _, stderr, status = srun(slurm, "srun -N2 -n2 hostname")
    slurm.sandbox.run(["rm", "/mnt/prolog-fails"])
    failed = "srun: error: Task launch for ... failed on node n{}: Job prolog failed\n"
    assert (failed.format(1) + failed.format(2) in stderr, status) == (True, 182)
    slurm.client("for node in n1 n2; do scontrol update nodename=$node state=resume; done")


def test_many_multi_node_steps_start_concurrently(slurm):
    """The launches are forwarded between nodes, which must not cause any to be rejected."""
    steps = "for i in $(seq 8); do srun -N4 --overlap --mem=1 echo $i & done; wait"
    assert srun(slurm, f"salloc -Q -N4 sh -c '{steps}' | sort | uniq -c | sed 's/ *//'")[::2] == (
        "".join(f"4 {step}\n" for step in range(1, 9)), 0,
    )  # fmt: skip


def test_bcast_copies_executable_to_nodes(slurm):
    command = 'srun -N2 -n2 --bcast=$PWD/sent/ readlink /proc/self/exe | sed "s/70[0-9]*.0/J/"'
    assert srun(slurm, f"mkdir sent; {command}") == (
        "/mnt/alice/sent/slurm_bcast_J_n1\n/mnt/alice/sent/slurm_bcast_J_n2\n", "", 0,
    )  # fmt: skip


def test_sbcast_transfers_large_file_intact(slurm):
    create = "(seq 400000; head -c 3000000 /dev/urandom) > large"
    send = "salloc -Q -N1 sh -c 'sbcast -C -s 1m large $PWD/packed; sbcast large $PWD/plain'"
    assert srun(slurm, f"{create}; {send}; cmp large packed && cmp large plain && echo alike")[0] == "alike\n"


def test_srun_gets_task_exits_after_daemon_is_killed_and_restarted(slurm):
    slurm.wait_until_idle()
    script = "echo begun; until test -e go; do sleep 0.1; done; echo went on; exit 6"
    slurm.client(f"rm -f go; (srun -w n1 -n2 sh -c '{script}'; echo $?) > survivor 2>&1 & disown", user="alice")
    slurm.await_text("/mnt/alice/survivor", "begun\nbegun")
    slurm.kill_node("n1")
    slurm.client("touch go", user="alice")
    slurm.await_text("/mnt/alice/survivor", "went on\nwent on")
    slurm.start_node("n1")
    slurm.await_text("/mnt/alice/survivor", "Exited with exit code 6\n6\n")
    reported = slurm.client("grep -oP 'n1: \\K.*(?=: Exited with exit code 6)' /mnt/alice/survivor | sort").stdout
    assert reported in ("tasks 0-1\n", "task 0\ntask 1\n"), "the exits may be detected in separate polls"


@thorough_only
def test_step_with_more_fds_than_select_supports_is_labelled_and_cancelled(slurm):
    # srun waits KillWait plus 2 s for a cancelled step, which may be too short for so many tasks on a busy machine.
    long_kill_wait = (
        "sed s/^KillWait=.*/KillWait=60/ /etc/slurm/slurm.conf > patient.conf; SLURM_CONF=$PWD/patient.conf"
    )
    step = f"{long_kill_wait} srun -O -N1 -n512 -l -o wide%t sh -c 'echo hi; exec sleep 300'; echo $?"
    await_start = "for n in $(seq 140); do [ $(cat wide* | grep -c hi) = 512 ] && break; sleep 0.5; done"
    cancel = "scancel $(squeue -h -s -o %i | grep '[.]0')"
    slurm.wait_until_idle()
    line = f"touch wide0; ({step}) & {await_start}; {cancel}; wait; grep -c CANCELLED wide0; rm wide*"
    result = slurm.client(line, user="alice", timeout_s=180)
    assert result.stdout == "137\n1\n" and "tasks 0-511: Killed" in result.stderr, result.stderr


@pytest.mark.parametrize("option", ["-K", pytest.param("-W1", marks=thorough_only)])
def test_step_status_comes_from_task_that_caused_termination(slurm, option):
    job = srun(slurm, "salloc -Q -N1 -n2 --no-shell; squeue -h -o %i")[0].strip()
    slurm.client(f"srun --jobid={job} -n2 {option} sh -c 'test $SLURM_PROCID = 1 && exit 5; sleep 20'", user="alice")
    try:
        slurm.await_text(f"<(scontrol -d show job {job})", "DerivedExitCode=5:0")
    finally:
        slurm.client(f"scancel {job}")


def test_task_epilog_runs_per_task_and_survives_step_signal(slurm):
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
def test_labelled_file_output_is_complete(slurm, command, written):
    slurm.sandbox.write("/mnt/late", "#!/bin/sh\nsleep .2; echo late >&2\n", mode=0o755)
    assert srun(slurm, f"{command.format('-l -o o%t')} && cat o0") == (written, "", 0)


@pytest.mark.parametrize(
    ("mode", "message"), [(0o644, "/mnt/bin/dos: Permission denied"), (0o755, "bad interpreter(/bin/sh^M)")]
)
def test_existing_program_is_not_reported_as_missing(slurm, mode, message):
    slurm.sandbox.write("/mnt/bin/dos", "#!/bin/sh\r\n", mode=mode)
    assert message in srun(slurm, "PATH=$PATH:/mnt/bin srun dos")[1]
