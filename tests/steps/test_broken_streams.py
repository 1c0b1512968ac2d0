"""A firewall resets the connection that carries a step's input and output, and only one end learns of it."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
RESETS = "table inet cut {{ chain c {{ type filter hook {} priority 0; {} reject with tcp reset; }}; }}\n"
AT_THE_NODE = RESETS.format("input", "ip saddr 10.78.0.1 tcp dport != 6817 tcp sport != 6818")
AT_SRUN = RESETS.format("output", "ip daddr 10.78.0.1 tcp dport != 6818 tcp sport != 6817")
WRITES = "sh -c 'touch up; until [ -e cut ]; do echo .; sleep 0.2; done; echo .; sleep 3; touch done'"
BROKEN = "the connection to node n1 was lost"


def with_resets(site, rules, command):
    """What comes of a command whose connections are reset for a second, once the file `up` is there."""
    site.write("/mnt/resets", rules)
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(site.tries, command, timeout_s=60)
        site.until("[ -e up ]")
        site.does("sleep 1; nft -f /mnt/resets; touch /mnt/alice/cut; sleep 1; nft delete table inet cut", "root")
        return done.result()


def test_tasks_go_on_whose_srun_only_seems_to_be_gone(site):
    with_resets(site, AT_THE_NODE, f"srun -w n1 {WRITES} & until [ -e done ]; do sleep 0.2; done; kill -9 $!")
    site.does("ls done")


def test_srun_ends_after_its_tasks_and_says_that_output_is_lost(site):
    done = with_resets(site, AT_THE_NODE, f"flurm srun -w n1 {WRITES}")
    assert (done.exit, BROKEN in done.stderr) == (0, True), done


def test_sattach_ends_after_the_tasks_and_says_that_output_is_lost(site):
    writes = "sh -c 'echo $SLURM_JOB_ID.0 > step; until [ -e cut ]; do echo .; sleep 0.2; done; echo .; sleep 3'"
    attach = "flurm sattach $(cat step) | (read line; touch up; cat); status=${PIPESTATUS[0]}"
    begin = f"srun -w n1 {writes} &> /dev/null & srun=$!; until [ -s step ]; do sleep 0.1; done"
    done = with_resets(site, AT_THE_NODE, f"{begin}; {attach}; kill -9 $srun; exit $status")
    assert (done.exit, BROKEN in done.stderr) == (0, True), done


def test_a_step_is_aborted_that_would_wait_for_its_input_for_ever(site, srun):
    done = with_resets(site, AT_SRUN, f"while echo .; do sleep 0.2; done | {srun} -w n1 sh -c 'touch up; wc -l'")
    assert done.exit == 137, done


def test_with_no_kill_it_goes_on(site):
    srun = "flurm srun --no-kill -w n1 sh -c 'touch up; sleep 8; touch done'"
    done = with_resets(site, AT_SRUN, f"while echo .; do sleep 0.2; done | {srun} && ls done")
    assert (done.exit, done.stdout, BROKEN in done.stderr) == (0, "done\n", True), done
