"""Killed, interrupted and slow clients, unauthorised messages to srun, and thousands of steps."""

import pytest

from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
SLEEP_TASK = "sh -c 'echo $SLURM_JOB_ID.0 $SLURM_SRUN_COMM_PORT > up; exec sleep 77'"
WAIT_FOR_TASK = "until [ -s up ]; do sleep 0.05; done"
NOTHING_LEFT = '[ -z "$(squeue -h; pgrep -u alice -fx "sleep 77")" ]'


def test_killed_srun_leaves_no_tasks_or_job(site, srun):
    site.check_output(f"{srun} {SLEEP_TASK} & {WAIT_FOR_TASK}; kill -9 $!")
    site.wait_until(NOTHING_LEFT)


def test_killed_pending_sruns_do_not_block_later_steps(site):
    script = """
        srun sh -c 'echo > up; until [ -e go ]; do sleep 0.05; done' &
        waits() { srun touch $1 & until [ $(scontrol show step | grep -c =PENDING) = $1 ]; do sleep 0.05; done; }
        until [ -s up ]; do sleep 0.05; done
        for dead in 1 2 3; do waits $dead; kill -9 $!; done
        waits 4; touch go; wait $!
    """
    site.write("/mnt/alice/script", script, "alice")
    site.check_output("salloc -n1 timeout 35 bash script; ls 4", timeout_s=40)


def test_unread_stdin_does_not_lose_output_for_slow_reader(site):
    result = site.try_run("yes | srun head -c 3000000 /dev/zero | (sleep 1; wc -c)")
    assert result.stdout == "3000000\n", result


def test_pty_forwards_keys_and_window_size(site, srun):
    inner = "trap 'echo interrupted; exit 3' INT; stty size; touch up\n"
    inner += "until stty size | grep 50; do sleep 0.05; done; touch wide; while :; do sleep 0.05; done"
    site.write("/mnt/alice/inner", inner, "alice")
    keys = (
        "w() { until [ -e $1 ]; do sleep 0.05; done; }; w up; stty -F $(cat tty) rows 50; w wide; printf '\\3'; w over"
    )
    shell = f"tty > tty; stty cols 90 rows 33; {srun} --pty sh inner; echo is $?; touch over"
    output = site.check_output(f"({keys}) | script -qec '{shell}' /dev/null")
    assert all(text in output for text in ("33 90", "50 90", "interrupted", "is 3")), output


def test_first_ctrl_c_prints_status_and_second_cancels(site, srun):
    result = site.try_run(
        f"set -m; {srun} {SLEEP_TASK} & {WAIT_FOR_TASK}; sleep 1; kill -INT $!; sleep 0.3; kill -INT $!; wait $!"
    )
    assert result.exit > 128 and "one more within 1 sec" in result.stderr and "task 0: running" in result.stderr, result
    site.wait_until(NOTHING_LEFT)
    assert site.check_output("squeue -h -t all -S i -o %T").split()[-1] == "CANCELLED"


def test_flurm_srun_ignores_messages_from_other_users(site):
    site.check_output(f"flurm srun {SLEEP_TASK} > said 2>&1 & {WAIT_FOR_TASK}")
    program = """
import getpass, sys
from flurm.client.connection import VERSION, client_from_config
from flurm.net import rpc
from protocol.constants import MessageType
from protocol.messages import SrunUserMessage
message = SrunUserMessage(msg=f"from {getpass.getuser()}")
srun = ("127.0.0.1", int(sys.argv[2]))
rpc.call(srun, MessageType.SRUN_USER_MSG, message, version=VERSION, signer=client_from_config().signer)
"""
    site.write("/mnt/say.py", program)
    assert "NoResponseError" in site.try_run("python /mnt/say.py $(cat /mnt/alice/up)", "bob").stderr
    site.check_output("python /mnt/say.py $(cat /mnt/alice/up)", "root")
    site.wait_until("[ -s said ]")
    assert site.read("/mnt/alice/said") == "srun: from root\n"


def test_stalled_sattach_does_not_block_step(site):
    task = "echo $SLURM_JOB_ID.0 | tee up; until [ -e go ]; do sleep 0.05; done; head -c 100000000 /dev/zero"
    attach = "sattach $(cat up) 2>&1 | (read line; touch go; exec sleep 20) > /dev/null 2>&1"
    output = site.check_output(
        f"({WAIT_FOR_TASK}; {attach}) > /dev/null 2>&1 & srun sh -c '{task}' | tail -n +2 | wc -c", timeout_s=15
    )
    assert output == "100000000\n"


def test_memory_stays_bounded_with_300_mb_output_and_slow_reader(site, srun):
    peaks = "grep -h VmHWM /proc/$PPID/status /proc/$(cat pid)/status > peaks"
    run = f"(echo $BASHPID > pid; exec {srun} sh -c 'head -c 300000000 /dev/zero; {peaks}')"
    assert site.check_output(f"{run} | (sleep 3; wc -c)") == "300000000\n"
    assert [int(line.split()[1]) < 80_000 for line in site.read("/mnt/alice/peaks").splitlines()] == [True, True]


def test_a_thousand_steps_wait_in_one_job_and_each_runs_once(site):
    script = """
        srun -n4 sh -c 'touch up; until [ -e go ]; do sleep 1; done' & until [ -e up ]; do sleep 0.1; done
        for i in $(seq 1000); do srun -Q -N1 -n1 --exact printenv SLURM_STEP_ID & sleep 0.02; done
        until [ $(scontrol show step | grep -c PENDING) = 1000 ]; do sleep 1; done; touch go; wait
    """
    site.write("/mnt/alice/many", script, "alice")
    assert sorted(map(int, site.check_output("salloc -Q -n4 bash many", timeout_s=550).split())) == list(range(1, 1001))


@pytest.mark.timeout(600)
def test_two_thousand_sequential_steps_leak_no_resources(site):
    def measure_daemons():
        """Return the open files, threads and resident MiB of each daemon as a flat list."""
        site.wait_until(f"! ls -d {CLUSTER_DIR}/spool.n?/job*", "root")
        probe = "echo $(ls /proc/$p/fd | wc -l) $(ls /proc/$p/task | wc -l) $(($(ps -o rss= $p) / 1024))"
        return [int(n) for n in site.check_output(f"for p in $(pgrep -x 'flurmd?'); do {probe}; done", "root").split()]

    job = site.check_output("salloc -Q --no-shell; squeue -h -o %i").strip()
    steps = f"for i in $(seq {{}}); do srun --jobid={job} true || exit; done"
    site.check_output(steps.format(200), timeout_s=120)
    site.check_output("flurm sacct -n")  # The job history is opened on first use, which takes 30 MiB.
    before = measure_daemons()
    site.check_output(steps.format(1_800), timeout_s=500)
    assert len(before) == 9
    growth = [new - old for old, new in zip(before, measure_daemons(), strict=True)]
    assert max(growth) <= 10, f"files, threads and MiB of each daemon: {growth}"


def test_stdin_sent_during_launch_reaches_all_tasks(site, srun):
    assert site.check_output(f"echo in | {srun} -N1 -O -n40 cat", timeout_s=20) == "in\n" * 40


def test_sattach_reports_spool_write_error(site):
    site.check_output("sbatch -w n1 --wrap \"srun sh -c 'echo \\$SLURM_JOB_ID.0 > step; sleep 60'\"")
    site.wait_until("[ -s step ]")
    site.check_output(f"mkdir $(ls -d {CLUSTER_DIR}/spool.n1/job*.0.0 | tail -n 1)/.attached", "root")
    assert "Node n1: Is a directory" in site.try_run("flurm sattach $(cat step)").stderr
