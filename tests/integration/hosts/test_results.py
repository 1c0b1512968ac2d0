"""The output and results of jobs, and the everyday commands, in a lab whose nodes share no working directory."""

import json
import re

import pytest

from tests.support.hosts.gpu_lab import NODES, GpuLab
from tests.support.hosts.laptop import USER, add_laptop, log_in
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.three_nodes import STORE
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
PRIVATE = "/var/lib/work"
"""Each host has its own directory of this name."""
RETRIES = "--retry-delay 0 --retries"
TWO_LINES = """'r=${SLURM_RESTART_COUNT:-0}; echo "start $r"; sleep 0.3; echo "end $r"; exit 1'"""


@pytest.fixture(scope="module")
def network():
    with Network(has_slurm=False) as network:
        yield network


@pytest.fixture(scope="module")
def lab(network):
    lab = GpuLab(network)
    for host in (lab.controller, *lab.nodes.values()):
        host.check(f"install -d -o alice {PRIVATE}")
    lab.controller.check("flurm config set min_job_age=3")
    return lab


def alice(lab, command, directory=PRIVATE):
    """Run a command on the controller, where no job runs. Its jobs use each node's own directory of that name."""
    command = re.sub(r"\bflurm (run|submit) ", r"\g<0>--no-sync ", command)
    return lab.controller.run(f"cd {directory}; {command}", "alice")


def submit(lab, arguments, directory=PRIVATE):
    result = alice(lab, f"flurm submit --parsable {arguments}", directory)
    assert result.exit == 0, result.stderr
    return result.stdout.strip()


def finish(lab, arguments, directory=PRIVATE):
    job_id = submit(lab, arguments, directory)
    alice(lab, f"flurm wait {job_id}")
    return job_id


def await_purge(lab, job_id):
    wait_until(lambda: alice(lab, f"flurm scontrol show job {job_id}").exit, TIMEOUT_S)


def lines_of(runs):
    return "".join(f"start {run}\nend {run}\n" for run in range(runs))


def announced_nodes(result):
    return re.findall(r"(?m)^flurm: run \d+ on (\w+)(?: \(run .*\))?:$", result.stderr)


def test_runs_on_separate_disks_are_printed_in_order_before_and_after_the_purge(lab):
    job_id = finish(lab, f"{RETRIES} 3 {TWO_LINES}")
    result = alice(lab, f"flurm logs {job_id}")
    assert (result.stdout, result.exit) == (lines_of(4), 0)
    assert len(announced_nodes(result)) == 4 and set(announced_nodes(result)) == set(NODES)
    assert re.findall(r"\| (.*)", alice(lab, f"flurm why {job_id}").stdout) == lines_of(4).splitlines()
    await_purge(lab, job_id)
    assert alice(lab, f"flurm logs {job_id}") == result
    assert lab.check(f"flurm logs {job_id}", "alice") == lines_of(4)


def test_python_reads_and_follows_runs_on_separate_disks(lab):
    job_id = submit(lab, f"{RETRIES} 2 --error err-%j {TWO_LINES}")
    program = f"import flurm; j = flurm.job({job_id})"
    program += "; print(*j.follow(), j.output(), j.output('stderr'), sep='', end='')"
    result = alice(lab, f'python -c "{program}"')
    assert (result.stdout, result.stderr) == (lines_of(3) * 2, "")


@pytest.mark.parametrize("directory", [PRIVATE, "/mnt/alice"])
def test_identical_runs_are_each_printed_once(lab, directory):
    job_id = finish(lab, f"{RETRIES} 2 'echo same; exit 1'", directory)
    result = alice(lab, f"flurm logs {job_id}")
    assert (result.stdout, len(announced_nodes(result))) == ("same\n" * 3, 3 if directory == PRIVATE else 2)


def test_silent_first_run_on_a_shared_file_system_gets_no_output(lab):
    job_id = finish(lab, f"{RETRIES} 1 '[ \"$SLURM_RESTART_COUNT\" ] && echo second; exit 1'", "/mnt/alice")
    result = alice(lab, f"flurm logs {job_id}")
    assert result.stdout == "second\n" and re.findall(r"flurm: run (\d)", result.stderr) == ["2"]


@pytest.mark.parametrize("directory", [PRIVATE, "/mnt/alice"])
def test_run_streams_every_run_once(lab, directory):
    result = alice(lab, f"flurm run {RETRIES} 3 {TWO_LINES}", directory)
    assert (result.stdout, result.exit) == (lines_of(4), 1)


@pytest.mark.parametrize("directory", [PRIVATE, "/mnt/alice"])
def test_tail_counts_lines_across_runs(lab, directory):
    job_id = finish(lab, f"{RETRIES} 2 {TWO_LINES}", directory)
    for count in (0, 1, 3, 99):
        expected = lines_of(3).splitlines()[-count:] if count else []
        assert alice(lab, f"flurm logs --tail {count} {job_id}").stdout.splitlines() == expected


def test_error_file_of_each_run_goes_to_stderr(lab):
    job_id = finish(lab, f"{RETRIES} 1 --error err-%j 'echo out; echo \"err ${{SLURM_RESTART_COUNT:-0}}\" >&2; exit 1'")
    result = alice(lab, f"flurm logs {job_id}")
    assert (result.stdout, re.findall("(?m)^err .*", result.stderr)) == ("out\nout\n", ["err 0", "err 1"])


def test_follow_continues_after_the_tail(lab):
    job_id = submit(lab, "'seq 300000; until [ -e /mnt/alice/go ]; do sleep 0.1; done; echo done'")
    wait_until(lambda: alice(lab, f"flurm logs -n 1 {job_id}").stdout == "300000\n", TIMEOUT_S)
    follow = f"flurm logs -f -n 2 {job_id} | {{ read a; touch /mnt/alice/go; echo $a; cat; }}"
    assert alice(lab, follow).stdout == "299999\n300000\ndone\n"


def test_job_that_waits_for_a_retry_shows_its_output(lab):
    job_id = submit(lab, f"--retries 1 --retry-delay 1h {TWO_LINES}")
    wait_until(lambda: "Run 1 on" in alice(lab, f"flurm why {job_id}").stdout, TIMEOUT_S)
    assert alice(lab, f"flurm logs {job_id}").stdout == lines_of(1)
    assert alice(lab, f"flurm cancel {job_id}; flurm logs --tail 1 {job_id}").stdout == "end 0\n"


def test_another_user_gets_no_output_of_any_run(lab):
    job_id = finish(lab, f"{RETRIES} 1 {TWO_LINES}")
    for options in ("", "--tail 5"):
        result = lab.controller.run(f"flurm logs {options} {job_id}", "bob")
        assert (result.stdout, result.exit) == ("", 1)


def test_purged_job_is_shown_and_retried(lab):
    script = "'echo \"$WORD $SLURM_CPUS_PER_TASK\"; [ -e /mnt/alice/fixed ]'"
    options = "--parsable --name long-job-name --gpus 1 --cpus 2 --mem 1.5G --time 2h"
    job_id = alice(lab, f"WORD=secret flurm submit {options} {script}").stdout.strip()
    before = alice(lab, f"flurm wait {job_id} >/dev/null || flurm show {job_id}").stdout
    await_purge(lab, job_id)
    shown = alice(lab, f"flurm show {job_id}").stdout
    assert shown == before
    assert {"JobName=long-job-name", "JobState=FAILED", "TimeLimit=02:00:00", "MinMemoryNode=1.50G"} <= {*shown.split()}
    refused = lab.controller.run(f"flurm retry {job_id}", "bob")
    assert (refused.exit, "belongs to another user" in refused.stderr) == (1, True)
    assert "secret" not in lab.controller.run(f"flurm sacct --env-vars -j {job_id}").stdout
    again = alice(lab, f"touch /mnt/alice/fixed; flurm retry --parsable {job_id}").stdout.strip()
    assert alice(lab, f"flurm logs --follow {again}").stdout == "secret 2\n"


def test_purged_job_with_a_snapshot_is_retried_with_the_same_code(lab):
    alice(lab, "mkdir code; echo 'echo original; exit 1' > code/job.sh")
    job_id = finish(lab, "--sync . sh job.sh", f"{PRIVATE}/code")
    await_purge(lab, job_id)
    again = alice(lab, f"echo 'echo edited' > code/job.sh; flurm retry --parsable {job_id}").stdout.strip()
    assert alice(lab, f"flurm logs --follow {again}").stdout == "original\n"


def test_purged_array_is_listed_shown_and_retried(lab):
    job_id = finish(lab, "--name sweep --gpus 1 --array 1-4 'exit $((SLURM_ARRAY_TASK_ID == 3))'")
    await_purge(lab, job_id)
    line = alice(lab, "flurm history --limit 1").stdout.splitlines()[-1]
    assert re.match(rf"{job_id} +sweep +3 COMPLETED, 1 FAILED +1 +1 +\w+ \d\d-\d\d \d\d:\d\d +0:0\d +- +gpu", line)
    for name, tasks in ((f"'{job_id}_[1-4]'", "1234"), (f"{job_id}_3", "3"), (f"'{job_id}_[2-3]'", "23")):
        assert re.findall(r"ArrayTaskId=(\d)", alice(lab, f"flurm show {name}").stdout) == [*tasks]
    assert "has 4 tasks: 3 completed, 1 failed." in alice(lab, f"flurm show {job_id}").stdout
    assert alice(lab, f"flurm retry {job_id}").stdout.endswith(f"to retry {job_id}_[3]\n")


def test_history_selects_jobs(lab):
    ids = [int(lab.submit("carol", command)) for command in ("true", "'exit 3'", "--hold true")]
    lab.wait_for_jobs("-u carol", ["PENDING"])

    def history(options="", user="carol"):
        entries = json.loads(lab.check(f"flurm history --json {options}", user))
        return [(entry["job_id"], *entry["states"], entry["exit_code"]) for entry in entries]

    assert history() == [(ids[0], "COMPLETED", 0), (ids[1], "FAILED", 3), (ids[2], "PENDING", None)]
    assert history("--failed") == history("--failed --user carol", "root") == [(ids[1], "FAILED", 3)]
    assert lab.check("flurm history", "bob") == "No jobs in the last 7 days.\n"


def test_cancel_says_when_there_is_nothing_to_cancel(lab):
    missing = alice(lab, "flurm cancel 99999")
    assert (missing.exit, "job 99999 does not exist" in missing.stderr) == (1, True)
    job_id = finish(lab, "true")
    for _ in range(2):
        ended = alice(lab, f"flurm cancel {job_id}")
        assert (ended.exit, ended.stderr) == (0, f"flurm: job {job_id} has already ended\n")
        await_purge(lab, job_id)
    assert "nothing was cancelled" in alice(lab, "flurm cancel --name typo").stderr
    for command in ("cancel --quiet", "scancel"):
        silent = alice(lab, f"flurm {command} 99999")
        assert (silent.exit, silent.stderr) == (0, "")


def test_queue_shows_whole_names_only_on_a_terminal(lab):
    job_id = submit(lab, "--hold --name resnet50-lr0.001-batch256 true")
    terminal = f'python3 -c \'import pty; pty.spawn(["flurm", "queue", "-j{job_id}"])\' </dev/null'
    assert " resnet50-lr0.001-batch256 " in alice(lab, terminal).stdout
    assert " resnet50 " in alice(lab, f"flurm queue -j{job_id}").stdout


def test_laptop_gets_the_results_of_a_purged_job(lab, network):
    job_id = finish(lab, f"{RETRIES} 1 {TWO_LINES}")
    lab.controller.check("flurm remote enable")
    log_in(laptop := add_laptop(network), lab.controller, "alice")
    await_purge(lab, job_id)
    assert laptop.check(f"flurm logs --tail 3 {job_id}", USER) == "end 0\nstart 1\nend 1\n"
    assert "JobState=FAILED" in laptop.check(f"flurm show {job_id}", USER)
    assert laptop.check("flurm history -n 1", USER).splitlines()[-1].split()[0] == job_id
    again = laptop.check(f"flurm retry --parsable {job_id}", USER).strip()
    assert laptop.check(f"flurm logs --follow {again}", USER) == lines_of(2)


def test_node_that_is_off_is_named_if_its_output_has_no_copy(lab):
    """This test is the last, because the node stays off."""
    retried = finish(lab, f"{RETRIES} 1 {TWO_LINES}")
    first, second = announced_nodes(alice(lab, f"flurm logs {retried}"))
    single = finish(lab, f"--nodelist {first} echo lost")
    lab.nodes[first].power_off()
    assert alice(lab, f"flurm logs {retried}").stdout == lines_of(2)
    lab.nodes[second].check(f"rm -r {STORE}/_output")
    place = f"{PRIVATE}/slurm-{{}}.out on node {first}, which is off or unreachable"
    result = alice(lab, f"flurm logs {retried}")
    assert (result.stdout, announced_nodes(result), result.exit) == ("start 1\nend 1\n", [first, second], 0)
    assert f"the output of run 1 is in {place.format(retried)}" in result.stderr
    result = alice(lab, f"flurm logs {single}")
    assert (result.stdout, result.exit, place.format(single) in result.stderr) == ("", 1, True)
