"""A firewall resets a step's I/O connection, and only one end notices."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
RESET_RULE = "table inet cut {{ chain c {{ type filter hook {} priority 0; {} reject with tcp reset; }}; }}\n"
RESET_AT_NODE = RESET_RULE.format("input", "ip saddr 10.78.0.1 tcp dport != 6817 tcp sport != 6818")
RESET_AT_SRUN = RESET_RULE.format("output", "ip daddr 10.78.0.1 tcp dport != 6818 tcp sport != 6817")
WRITER_TASK = "sh -c 'touch up; until [ -e cut ]; do echo .; sleep 0.2; done; echo .; sleep 3; touch done'"
LOST_MESSAGE = "the connection to node n1 was lost"


def run_with_resets(site, rules, command):
    """Run a command, reset its connections for a second once the file `up` exists, and return its result."""
    site.write("/mnt/resets", rules)
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(site.try_run, command, timeout_s=60)
        site.wait_until("[ -e up ]")
        site.check_output(
            "sleep 1; nft -f /mnt/resets; touch /mnt/alice/cut; sleep 1; nft delete table inet cut", "root"
        )
        return future.result()


def test_tasks_continue_after_reset_at_node(site):
    run_with_resets(
        site, RESET_AT_NODE, f"srun -w n1 {WRITER_TASK} & until [ -e done ]; do sleep 0.2; done; kill -9 $!"
    )
    site.check_output("ls done")


def test_srun_waits_for_tasks_and_reports_lost_connection(site):
    result = run_with_resets(site, RESET_AT_NODE, f"flurm srun -w n1 {WRITER_TASK}")
    assert (result.exit, LOST_MESSAGE in result.stderr) == (0, True), result


def test_sattach_waits_for_tasks_and_reports_lost_connection(site):
    task = "sh -c 'echo $SLURM_JOB_ID.0 > step; until [ -e cut ]; do echo .; sleep 0.2; done; echo .; sleep 3'"
    attach = "flurm sattach $(cat step) | (read line; touch up; cat); status=${PIPESTATUS[0]}"
    begin = f"srun -w n1 {task} &> /dev/null & srun=$!; until [ -s step ]; do sleep 0.1; done"
    result = run_with_resets(site, RESET_AT_NODE, f"{begin}; {attach}; kill -9 $srun; exit $status")
    assert (result.exit, LOST_MESSAGE in result.stderr) == (0, True), result


def test_step_is_aborted_if_stdin_connection_is_lost(site, srun):
    result = run_with_resets(
        site, RESET_AT_SRUN, f"while echo .; do sleep 0.2; done | {srun} -w n1 sh -c 'touch up; wc -l'"
    )
    assert result.exit == 137, result


def test_no_kill_step_survives_lost_stdin_connection(site):
    srun = "flurm srun --no-kill -w n1 sh -c 'touch up; sleep 8; touch done'"
    result = run_with_resets(site, RESET_AT_SRUN, f"while echo .; do sleep 0.2; done | {srun} && ls done")
    assert (result.exit, result.stdout, LOST_MESSAGE in result.stderr) == (0, "done\n", True), result
