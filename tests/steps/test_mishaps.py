"""Clients that are killed, interrupted or slow, strangers at their ports, and steps by the thousand."""

import pytest

from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
SLEEPS = "sh -c 'echo $SLURM_JOB_ID.0 $SLURM_SRUN_COMM_PORT > up; exec sleep 77'"
IS_UP = "until [ -s up ]; do sleep 0.05; done"
NOTHING_LEFT = '[ -z "$(squeue -h; pgrep -u alice -fx "sleep 77")" ]'


def test_an_srun_that_is_killed_leaves_neither_tasks_nor_its_job(site, srun):
    site.does(f"{srun} {SLEEPS} & {IS_UP}; kill -9 $!")
    site.until(NOTHING_LEFT)


def test_sruns_that_were_killed_while_they_waited_for_room_hold_up_nobody_behind_them(site):
    script = """
        srun sh -c 'echo > up; until [ -e go ]; do sleep 0.05; done' &
        waits() { srun touch $1 & until [ $(scontrol show step | grep -c =PENDING) = $1 ]; do sleep 0.05; done; }
        until [ -s up ]; do sleep 0.05; done
        for dead in 1 2 3; do waits $dead; kill -9 $!; done
        waits 4; touch go; wait $!
    """
    site.write("/mnt/alice/script", script, "alice")
    site.does("salloc -n1 timeout 35 bash script; ls 4", timeout_s=40)


def test_input_that_no_task_reads_costs_a_slow_reader_no_output(site):
    done = site.tries("yes | srun head -c 3000000 /dev/zero | (sleep 1; wc -c)")
    assert done.stdout == "3000000\n", done


def test_a_terminal_has_the_keys_and_the_size_of_sruns(site, srun):
    inner = "trap 'echo interrupted; exit 3' INT; stty size; touch up\n"
    inner += "until stty size | grep 50; do sleep 0.05; done; touch wide; while :; do sleep 0.05; done"
    site.write("/mnt/alice/inner", inner, "alice")
    keys = (
        "w() { until [ -e $1 ]; do sleep 0.05; done; }; w up; stty -F $(cat tty) rows 50; w wide; printf '\\3'; w over"
    )
    shell = f"tty > tty; stty cols 90 rows 33; {srun} --pty sh inner; echo is $?; touch over"
    said = site.does(f"({keys}) | script -qec '{shell}' /dev/null")
    assert all(each in said for each in ("33 90", "50 90", "interrupted", "is 3")), said


def test_ctrl_c_tells_once_and_ends_twice(site, srun):
    done = site.tries(f"set -m; {srun} {SLEEPS} & {IS_UP}; sleep 1; kill -INT $!; sleep 0.3; kill -INT $!; wait $!")
    assert done.exit > 128 and "one more within 1 sec" in done.stderr and "task 0: running" in done.stderr, done
    site.until(NOTHING_LEFT)
    assert site.does("squeue -h -t all -S i -o %T").split()[-1] == "CANCELLED"


def test_our_srun_believes_no_other_user(site):
    site.does(f"flurm srun {SLEEPS} > said 2>&1 & {IS_UP}")
    program = """
import getpass, sys
from flurm.client.connection import VERSION, configured
from flurm.net import rpc
from protocol.constants import MessageType
from protocol.messages import SrunUserMessage
message = SrunUserMessage(msg=f"from {getpass.getuser()}")
srun = ("127.0.0.1", int(sys.argv[2]))
rpc.call(srun, MessageType.SRUN_USER_MSG, message, version=VERSION, signer=configured().signer)
"""
    site.write("/mnt/say.py", program)
    assert "NoAnswer" in site.tries("python /mnt/say.py $(cat /mnt/alice/up)", "bob").stderr
    site.does("python /mnt/say.py $(cat /mnt/alice/up)", "root")
    site.until("[ -s said ]")
    assert site.read("/mnt/alice/said") == "srun: from root\n"


def test_an_sattach_that_stops_reading_holds_up_nobody(site):
    task = "echo $SLURM_JOB_ID.0 | tee up; until [ -e go ]; do sleep 0.05; done; head -c 100000000 /dev/zero"
    attach = "sattach $(cat up) 2>&1 | (read line; touch go; exec sleep 20) > /dev/null 2>&1"
    said = site.does(f"({IS_UP}; {attach}) > /dev/null 2>&1 & srun sh -c '{task}' | tail -n +2 | wc -c", timeout_s=15)
    assert said == "100000000\n"


def test_memory_stays_flat_under_300_mb_for_a_reader_who_is_late(site, srun):
    peaks = "grep -h VmHWM /proc/$PPID/status /proc/$(cat pid)/status > peaks"
    run = f"(echo $BASHPID > pid; exec {srun} sh -c 'head -c 300000000 /dev/zero; {peaks}')"
    assert site.does(f"{run} | (sleep 3; wc -c)") == "300000000\n"
    assert [int(line.split()[1]) < 80_000 for line in site.read("/mnt/alice/peaks").splitlines()] == [True, True]


def test_a_thousand_steps_wait_in_one_job_and_each_runs_once(site):
    script = """
        srun -n4 sh -c 'touch up; until [ -e go ]; do sleep 1; done' & until [ -e up ]; do sleep 0.1; done
        for i in $(seq 1000); do srun -Q -N1 -n1 --exact printenv SLURM_STEP_ID & sleep 0.02; done
        until [ $(scontrol show step | grep -c PENDING) = 1000 ]; do sleep 1; done; touch go; wait
    """
    site.write("/mnt/alice/many", script, "alice")
    assert sorted(map(int, site.does("salloc -Q -n4 bash many", timeout_s=550).split())) == list(range(1, 1001))


@pytest.mark.timeout(600)
def test_two_thousand_steps_in_a_row_leave_nothing_behind(site):
    def held():
        site.until(f"! ls -d {CLUSTER_DIR}/spool.n?/job*", "root")
        each = "echo $(ls /proc/$p/fd | wc -l) $(ls /proc/$p/task | wc -l) $(($(ps -o rss= $p) / 1024))"
        return [int(n) for n in site.does(f"for p in $(pgrep -x 'flurmd?'); do {each}; done", "root").split()]

    job = site.does("salloc -Q --no-shell; squeue -h -o %i").strip()
    steps = f"for i in $(seq {{}}); do srun --jobid={job} true || exit; done"
    site.does(steps.format(200))
    site.does("flurm sacct -n")  # the history is opened when it is first needed, which takes 30 MiB
    before = held()
    site.does(steps.format(1_800), timeout_s=500)
    assert len(before) == 9
    grown = [now - then for then, now in zip(before, held(), strict=True)]
    assert max(grown) <= 10, f"files, threads and MiB of each daemon: {grown}"


def test_input_that_comes_while_tasks_are_being_started_reaches_the_last_of_them(site, srun):
    assert site.does(f"echo in | {srun} -N1 -O -n40 cat", timeout_s=20) == "in\n" * 40


def test_an_sattach_that_the_spool_cannot_note_is_told_why(site):
    site.does("sbatch -w n1 --wrap \"srun sh -c 'echo \\$SLURM_JOB_ID.0 > step; sleep 60'\"")
    site.until("[ -s step ]")
    site.does(f"mkdir $(ls -d {CLUSTER_DIR}/spool.n1/job*.0.0 | tail -n 1)/.attached", "root")
    assert "Node n1: Is a directory" in site.tries("flurm sattach $(cat step)").stderr
