"""`--preview` and `flurm simulate --workload` on the recorded history of a lab with default settings."""

import json
import re

import pytest

from tests.support.hosts.gpu_lab import GpuLab
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts, patched
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
PRINT_START_ORDERS = """
from flurm.cli import preview
replay = preview.replay_workload

def replay_and_print(*args, **options):
    result = replay(*args, **options)
    print([job.id for job in sorted(result.done, key=lambda job: (job.end_s - job.run_s, job.id))])
    return result

preview.replay_workload = replay_and_print
"""
JOB_COUNT = 7


def finished_jobs(lab):
    """Return (start, job ID, name) for each completed job, in order."""
    rows = (line.split("|") for line in lab.check("flurm sacct -aXnP -o start,jobidraw,jobname,state").splitlines())
    return sorted((start, int(job_id), name) for start, job_id, name, state in rows if state == "COMPLETED")


def submit_gated(lab, user):
    """Submit a job that holds a node until its owner creates the file `release`, and wait for its start."""
    job_id = lab.submit(user, f"--job-name {user}-1 --gpus 4 sh -c 'until [ -e release ]; do sleep 0.2; done; sleep 2'")
    lab.wait_for_jobs(f"-j {job_id}", ["RUNNING"])


@pytest.fixture(scope="module")
def lab():
    """A lab in which fair share let carol pass alice's array, and the quota held bob's second job until the end."""
    with GpuLab.create() as lab:
        lab.check("flurm quota set --per-user gpus=4")
        submit_gated(lab, "bob")
        submit_gated(lab, "alice")
        lab.submit("alice", "--job-name alice-2 --gpus 4 --array 1-2 sleep 3")
        lab.submit("bob", "--job-name bob-2 --gpus 4 sleep 3")
        lab.submit("carol", "--job-name carol-1 --gpus 4 sleep 3")
        lab.check("touch release", "alice")
        lab.wait_for_jobs("", ["bob-1", "bob-2"], "%j")
        lab.submit("carol", "--job-name carol-2 --gpus 1 sleep 3")
        lab.wait_for_jobs("", ["bob-1", "bob-2"], "%j")
        lab.check("touch release", "bob")
        lab.wait_for_jobs("", [])
        wait_until(lambda: len(finished_jobs(lab)) == JOB_COUNT)
        yield lab


def table_rows(output):
    """Return the cells of each line by its first cell."""
    print(output)
    return {cells[0]: cells[1:] for cells in (re.split(" {2,}", line) for line in output.splitlines())}


def test_preview_has_the_start_order_of_the_live_cluster(lab):
    _, live_ids, names = zip(*finished_jobs(lab), strict=True)
    assert names == ("bob-1", "alice-1", "carol-1", "alice-2", "alice-2", "carol-2", "bob-2")
    output = lab.check(patched("flurm quota set --per-user gpus=8 --preview 30d", PRINT_START_ORDERS), "alice")
    current, proposed = map(json.loads, output.splitlines()[:2])
    assert current == list(live_ids)
    assert proposed.index(live_ids[-1]) < current.index(live_ids[-1])


def test_quota_preview_shows_who_could_not_run_and_changes_nothing(lab):
    before = lab.check("flurm quota show --all --json")
    rows = table_rows(lab.check("flurm quota set --per-user gpus=2 --preview 30d", "alice"))
    assert (rows["jobs done"], rows["never started"]) == (["7", "1"], ["0", "6"])
    assert rows["alice"][:2] == ["3", "3 -> 0"] and rows["carol"][:2] == ["2", "2 -> 1"]
    assert "GPU utilisation" in rows and lab.check("flurm quota show --all --json") == before


def test_config_preview_applies_the_proposed_settings_and_changes_nothing(lab):
    before = lab.controller.check("flurm config history")
    command = patched("flurm config set fair_sharing=false --preview 30d", PRINT_START_ORDERS)
    current, proposed = map(json.loads, re.findall(r"^\[\d.*", lab.controller.check(command), re.MULTILINE))
    names = {job_id: name for _, job_id, name in finished_jobs(lab)}
    assert (names[current[2]], names[proposed[2]]) == ("carol-1", "alice-2")
    rows = table_rows(lab.controller.check("flurm config set default_time_limit=8:00:00 --preview 30d"))
    assert rows["jobs done"] == ["7", "7"] and lab.controller.check("flurm config history") == before


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("flurm quota set --user nobody-here gpus=1 --preview 30d", "there is no user"),
        ("flurm quota set --per-user gpus=1 --preview 30", "expected a period such as 30d"),
        ("flurm config set default_time_limit=soon --preview 30d", "default_time_limit"),
    ],
)
def test_invalid_preview_is_refused(lab, command, message):
    result = lab.controller.run(command)
    assert result.exit and message in result.stderr


def test_trace_file_is_replayed_on_the_joined_nodes(lab):
    lab.check(
        "flurm sacct -aXP -S now-30days "
        "-o jobid,user,account,partition,qos,submit,eligible,elapsed,timelimit,ncpus,nnodes,alloctres > month",
        "alice",
    )
    rows = table_rows(lab.check("flurm simulate --workload month", "alice"))
    assert rows["jobs"] == ["7 done"] and rows["utilisation"][0].endswith("of 8 GPUs")


def test_preview_shows_only_the_jobs_that_private_data_allows(lab):
    command = "flurm quota set --per-user gpus=8 --preview 30d"
    lab.controller.check("flurm config set PrivateData=jobs,users,accounts,usage")
    try:
        output = wait_until(lambda: "Warning" in (text := lab.check(command, "alice")) and text)
        assert "Replayed 3 jobs" in output and "bob" not in output and "carol" not in output
        assert "Replayed 7 jobs" in lab.check(command)
        lab.controller.check("flurm config set PrivateData=nodes")
        assert "PrivateData=nodes" in lab.controller.run(command, "alice").stderr
    finally:
        lab.controller.check("flurm config unset PrivateData")


def test_single_machine_is_previewed_by_its_user_and_simulated_when_stopped():
    with Network(has_slurm=False) as network:
        host = network.add("laptop")
        host.check("flurm start", "alice")
        assert "No job has run" in host.check("flurm quota set --per-user cpus=1 --preview 1h", "alice")
        host.check("flurm run true", "alice")
        rows = table_rows(host.check("flurm config set default_time_limit=30 --preview 1h", "alice"))
        assert rows["jobs done"] == ["1", "1"] and "GPU utilisation" not in rows
        host.check("printf 'Submit|Elapsed|NCPUS\\n0|60|1\\n' > trace; flurm stop", "alice")
        assert table_rows(host.check("flurm simulate --workload trace", "alice"))["jobs"] == ["1 done"]


def test_preempted_job_is_replayed_once_in_the_partition_that_its_node_asked_to_join():
    with Network(has_slurm=False) as network:
        controller, node = network.add("ctl"), network.add("node1")
        join = controller.init().node
        controller.check("flurm config set partitions.big.max_time=60")
        controller.check("flurm sacctmgr -i modify qos preemptible set GraceTime=1")
        settings = '[flurm.slurmd]\ncpus = 1\npartitions = ["big"]'
        node.check(f"mkdir -p /etc/flurm; echo '{settings}' > /etc/flurm/flurm.toml")
        node.check(join)
        wait_until(lambda: "node1" in node.check("flurm sinfo -h -p big -t idle -o %N"), TIMEOUT_S / 4)
        job_id = node.check("flurm submit --parsable --partition big --preemptible sleep 15", "alice").strip()
        wait_until(lambda: node.check("flurm squeue -h -t R"))
        node.check("flurm run --partition big sleep 1", "bob")
        node.check(f"flurm wait {job_id}", "alice")
        rows = table_rows(node.check("flurm quota set --per-user cpus=1 --preview 1h", "alice"))
        assert (rows["jobs done"], rows["preempted"]) == (["2", "2"], ["1", "1"])
