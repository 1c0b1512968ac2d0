"""Real jobs whose directories are copied while they write, on hosts that lose power and disks."""

import json
import random
import re

import pytest

from tests.support.hosts import loop_disk
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.hosts.three_nodes import STORE
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]
COUNTER = """
import mmap, os, sqlite3, time
database = sqlite3.connect("study.db", isolation_level=None)
database.executescript("PRAGMA journal_mode = wal; PRAGMA synchronous = off; CREATE TABLE IF NOT EXISTS trials (n)")
os.truncate(fd := os.open("count", os.O_RDWR | os.O_CREAT), 8)
count = memoryview(mmap.mmap(fd, 8, trackfd=False)).cast("q")
os.close(fd)
(rows,) = database.execute("SELECT count(*) FROM trials").fetchone()
print("found", rows, count[0], flush=True)
while not (rows and os.environ.get("SLURM_RESTART_COUNT")):
    database.execute("INSERT INTO trials VALUES (1)")
    count[0] += 1
    time.sleep(0.0005)
"""


def list_heads(lab, job):
    return [json.loads(path.read_text()) for node in lab.nodes for path in node.path(STORE).glob(f"job-{job}-*/head")]


def await_generation(lab, job, number):
    wait_until(lambda: any(head["generation"] >= number for head in list_heads(lab, job)), TIMEOUT_S)


def test_database_and_memory_map_are_restored_from_one_instant(lab, project):
    project.write("count.py", COUNTER)
    job = project.submit("--sync --fence --retries 1 --exclude node3 python count.py")
    await_generation(lab, job, 3)
    lab.power_off(project.check(f"flurm squeue -h -j {job} -o %N").strip())
    project.check(f"flurm wait {job}")
    rows, count = map(int, re.findall(r"found (\d+) (\d+)", project.check(f"flurm logs {job}"))[-1])
    assert rows > 0 and rows - count in (0, 1)


def test_suspended_job_stays_stopped_while_its_directory_is_copied(lab, project):
    project.write("count.py", COUNTER)
    job = project.submit("--sync --nodelist node1 python count.py")
    await_generation(lab, job, 2)
    lab.controller.check(f"flurm scontrol suspend {job}")
    read_count = f"od -An -td8 flurm-jobs/job-{job}-*/count"
    wait_until(lambda: "T" in lab.node("node1").check("ps -o stat= -p $(pgrep -nf 'python count[.]py')"))
    count = lab.node("node1").check(read_count, "alice")
    for number in (1, 2):
        lab.node("node1").check(f"cd flurm-jobs/job-{job}-*; echo {number} > note", "alice")
        await_generation(lab, job, 2 + number)
    assert lab.node("node1").check(read_count, "alice") == count


def test_run_that_is_killed_in_a_save_resumes_from_the_copy_and_the_previous_one_can_be_fetched(lab, project):
    script = """
        [ -e ckpt ] && { echo "resumed with $(cat ckpt)"; exit 1; }
        for epoch in 1 2; do echo "epoch $epoch" > ckpt; until [ -e go$epoch ]; do sleep 0.1; done; done
        exec 3> ckpt; printf '\\0' >&3; echo saving; sleep 600
    """
    project.write("train.sh", script)
    job = project.submit("--sync --nodelist node1 sh train.sh")
    for epoch in (1, 2):
        await_generation(lab, job, 1 + epoch)
        lab.node("node1").check(f"cd flurm-jobs/job-{job}-*; touch go{epoch}", "alice")
    lab.wait_for(f"flurm logs {job}", "saving")
    assert project.check(f"flurm cp --previous {job}:ckpt . && cat ckpt") == "epoch 1\n"
    project.check(f"flurm scontrol requeue {job} && flurm scontrol update JobId={job} StartTime=now")
    logs = lab.wait_for(f"flurm logs {job}", "resumed with")
    assert "resumed with epoch 2" in logs and "ended while it was saving ckpt" in logs


def test_results_survive_a_power_cut_that_drops_unsynced_data(lab, project):
    loop_disk.create(node := lab.node("node1"))
    job = project.submit("--sync --nodelist node1 'head -c 3M /dev/urandom > model; sha256sum model'")
    project.check(f"flurm wait {job}")
    lab.wait_for(f"flurm show {job}", "StdOutCopy=node")
    wait_until(lambda: any(head["labels"].get("is_final") for head in list_heads(lab, job)), TIMEOUT_S)
    node.check("head -c 1M /dev/urandom > /mnt/alice/unsynced")
    loop_disk.fail(node)
    lab.power_off("node1")
    lab.power_on(before_start=loop_disk.ATTACH)
    assert node.check("stat -c %s /mnt/alice/unsynced") == "0\n"
    assert project.check(f"flurm cp {job}:model . && flurm logs {job} | sha256sum --check") == "model: OK\n"
    project.check(f"flurm clean {job}")  # Its disk does not return, so `flurm status` would name it in later tests.
    lab.power_off("node1")


def test_finished_jobs_and_data_sets_survive_a_series_of_lost_disks(lab, project):
    rng, expected = random.Random(1), {}
    project.write("corpus/text", "words")
    project.check("flurm data put corpus corpus")

    def is_healed():
        holders = (len(version["holders"]) for version in json.loads(project.check("flurm data list --json")))
        return "only one machine" not in project.check("flurm status") and set(holders) == {2}

    def count_places(job):
        # Blobs arrive before the commit that makes them a copy.
        copies = (
            node for node in lab.nodes if not node.run(f"grep -q 'is_final.: true' {STORE}/job-{job}-*/head").exit
        )
        originals = (node for node in lab.nodes if any(node.path("/mnt/alice").glob(f"flurm-jobs/job-{job}-*/result")))
        return len({node.name for node in (*copies, *originals)})

    for step in range(5):
        job = project.submit(f"--sync --nodelist {rng.choice(lab.nodes).name} 'echo {step} | tee result'")
        project.check(f"flurm wait {job}")
        expected[job] = f"{step}\n"
        wait_until(lambda: all(count_places(job) >= 2 for job in expected) and is_healed(), TIMEOUT_S)
        lab.wait_for(f"flurm show {job}", "StdOutCopy=node")
        lost = rng.choice(lab.nodes)
        lab.power_off(lost.name)
        if step % 2:  # The two other machines must then have everything.
            name = f"NodeName={lost.name}"
            lab.controller.check(f"flurm scontrol update {name} State=down Reason=gone; flurm scontrol delete {name}")
            wait_until(lambda: all(count_places(job) >= 2 for job in expected) and is_healed(), TIMEOUT_S)
        lab.power_on(empties_disks=True)
    for job, text in expected.items():
        assert project.check(f"flurm cp --force {job}:result . && cat result && flurm logs {job}") == text * 2
    assert project.check("flurm data get corpus again >&2 && cat again/text") == "words\n"
