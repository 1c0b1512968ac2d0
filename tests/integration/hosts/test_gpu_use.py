"""Seeing who uses the GPUs, and idle and occupied GPUs, in a lab with default settings but for `idle_gpu_timeout`."""

import json
import re
import shlex

import pynvml
import pytest

from tests.support.hosts.gpu_lab import GPUS_PER_NODE, GpuLab
from tests.support.hosts.gpus import LIBRARIES, WITH_LIBRARIES
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
GIB = 1 << 30
TRAIN = f"""#!/bin/bash
trap 'for gpu in ${{SLURM_JOB_GPUS//,/ }}; do rm {LIBRARIES}/{{processes,utilization,memory_mib}}.$gpu; done' EXIT
for gpu in ${{SLURM_JOB_GPUS//,/ }}; do
    echo $$ {8 * GIB} $1 > {LIBRARIES}/processes.$gpu
    echo $1 > {LIBRARIES}/utilization.$gpu
    echo 8192 > {LIBRARIES}/memory_mib.$gpu
done
sleep 999 & wait
"""
"""A job that holds 8 GiB on each of its simulated GPUs, and uses them to the percentage in its argument."""
EVIDENCE = r"at 0% utilization in all \d+ samples over \d+ s, with 8,192 MiB of GPU memory in use"


@pytest.fixture(scope="module")
def cluster():
    with GpuLab.create() as lab:
        lab.controller.check("flurm config set idle_gpu_timeout=20s")
        for node in lab.nodes.values():
            node.check(f"chmod 777 {LIBRARIES}")
        lab.controller.path("/mnt/train.sh").write_text(TRAIN)
        lab.check("chmod 755 /mnt/train.sh")
        yield lab


@pytest.fixture
def lab(cluster):
    """The lab, whose GPUs are all free and measured before the test."""
    wait_for_gpus(cluster, lambda gpus: {(gpu["state"], gpu["utilization_percent"]) for gpu in gpus} == {("free", 0)})
    yield cluster
    cluster.cancel_all_jobs()
    for node in cluster.nodes.values():
        node.check(f"rm -f {LIBRARIES}/{{processes,graphics,utilization,memory_mib,nvmlDevice*}}.[0-9]")


def list_gpus(lab, user="carol"):
    return json.loads(lab.check("flurm gpus --json", user))["gpus"]


def wait_for_gpus(lab, condition):
    return wait_until(lambda: condition(gpus := list_gpus(lab)) and gpus, TIMEOUT_S / 2)


def on_terminal(lab, command, user):
    script = f"import pty; pty.spawn({shlex.split(command)!r})"
    return lab.controller.check(f"python -c {shlex.quote(script)} </dev/null", user).replace("\r", "")


def fetch_page(host, path, user="alice"):
    """Return a page of a controller's web UI or its metrics, as a user who is logged in."""
    script = (
        "import os, urllib.request as r; token = {'X-SLURM-USER-TOKEN': os.environ['SLURM_JWT']}; "
        f"print(r.urlopen(r.Request('http://localhost:9090{path}', headers=token)).read().decode())"
    )
    return host.check(f"export $(flurm scontrol token); python -c {shlex.quote(script)}", user)


def start_outside(lab, gpu, program="sleep", user="carol"):
    """Start a process on gpu1 that belongs to no job, let it compute on a GPU, and return its PID."""
    pid = lab.check(f"ln -sf /bin/sleep {program}; ./{program} 999 >/dev/null 2>&1 & echo $!", user).strip()
    lab.nvidia["gpu1"].set(gpu, processes=f"{pid} {4 * GIB} 0")
    return pid


def start_two_users(lab):
    alice = lab.submit("alice", "--gpus 3 -w gpu1 /mnt/train.sh 90")
    bob = lab.submit("bob", "--gpus 1 -w gpu2 /mnt/train.sh 50")
    wait_for_gpus(lab, lambda gpus: sum(gpu["utilization_percent"] or 0 for gpu in gpus) == 320)
    return alice, bob


def test_user_sees_each_gpu_with_its_job_and_the_totals(lab):
    alice, bob = start_two_users(lab)
    rows = [line.split()[:8] for line in lab.check("flurm gpus", "carol").splitlines()]
    model = "nvidia_a100-sxm4-40gb"
    assert rows[0] == ["NODE", "GPU", "MODEL", "STATE", "JOB", "USER", "UTIL", "MEMORY"]
    assert rows[1] == ["gpu1", "0", model, "allocated", alice, "alice", "90%", "8.0/40G"]
    assert rows[5] == ["gpu2", "0", model, "allocated", bob, "bob", "50%", "8.0/40G"]
    assert rows[8] == ["gpu2", "3", model, "free", "-", "-", "0%", "0.0/40G"]
    assert rows[-1] == [model, "8", "4", "0", "0", "4", "40%"]
    assert not any(gpu["outside"] for gpu in list_gpus(lab))
    watched = lab.check("flurm gpus --watch --json --interval 0.1 | head -2", "carol").splitlines()
    assert [json.loads(line)["models"][0]["allocated"] for line in watched] == [4, 4]


def test_web_ui_and_metrics_show_the_samples(lab):
    alice, _ = start_two_users(lab)
    assert fetch_page(lab.controller, "/gpus").count(">90 %<") == 3
    wait_until(lambda: "GPU memory over time" in fetch_page(lab.controller, f"/jobs/{alice}"), TIMEOUT_S / 2)
    assert re.search(r"GPU memory</h2><span><b>24 GiB", fetch_page(lab.controller, f"/jobs/{alice}"))
    assert "GPU memory over time" not in fetch_page(lab.controller, f"/jobs/{alice}", "bob")
    metrics = fetch_page(lab.controller, "/metrics")
    assert re.search(r'flurm_gpu_utilization_ratio{gpu="0",model="\S+",node="gpu2"} 0.5\n', metrics)
    assert 'flurm_user_gpus{user="alice"} 3.0' in metrics


def test_commands_show_gpus_only_on_a_terminal(lab):
    alice, _ = start_two_users(lab)
    assert re.search(
        rf"NODES GPUS NODELIST.*\n +{alice} .* 1 +3 gpu1\n", on_terminal(lab, f"flurm queue -j {alice}", "bob")
    )
    for user in ("bob", "root"):
        assert re.search(r"GPUS .*\ngpu1 +\S+ +3/4 ", on_terminal(lab, "flurm nodes list", user))
    assert lab.check("flurm queue | head -1", "bob") == lab.check("flurm squeue | head -1", "bob")
    assert "GPUS" not in lab.check("flurm nodes list", "bob") + on_terminal(lab, "flurm squeue", "bob")
    wait_until(lambda: "gres/gpuutil" in lab.check(f"flurm sstat -P -j {alice}.batch -o TRESUsageInTot", "alice"), 60)
    lab.cancel_all_jobs()
    wait_until(lambda: re.search(r"GPU HELD +GPU UTIL\n.*%\n", on_terminal(lab, "flurm stats", "alice")), 60)
    assert "GPU" not in lab.check("flurm stats", "alice")


def test_accounting_has_the_hourly_gpu_use_that_the_web_ui_draws(lab):
    start_two_users(lab)
    lab.cancel_all_jobs()
    start, end = (f"$(date -d '{hours} hour' +%FT%H:00:00)" for hours in (-1, 1))
    lab.controller.check(f"flurm sacctmgr -i rollup {start} {end}")
    report = f"flurm sreport -nP -t seconds -T gres/gpu cluster utilization start={start} end={end}"
    assert int(lab.check(f"{report} format=allocated", "carol")) > 0


def test_idle_job_is_warned_and_ended_while_busy_and_unmeasured_jobs_go_on(lab):
    lab.nvidia["gpu2"].set(0, nvmlDeviceGetUtilizationRates=pynvml.NVML_ERROR_NOT_SUPPORTED)
    unmeasured = lab.submit("carol", "--gpus 1 -w gpu2 /mnt/train.sh 0")
    busy = lab.submit("alice", "--gpus 1 -w gpu1 /mnt/train.sh 90")
    lab.wait_for_jobs("", ["RUNNING"] * 2)
    idle = lab.submit("bob", "--gpus 1 -w gpu1 --retries 2 /mnt/train.sh 0")
    lab.wait_for_jobs("", [busy, idle, unmeasured], "%i")
    lab.wait_for_jobs("", [busy, unmeasured], "%i")
    output = lab.check(f"cat slurm-{idle}.out", "bob")
    assert re.search(rf"This job will be ended in \d+ s unless it uses a GPU .*: its GPU was {EVIDENCE}", output)
    report = lab.check(f"flurm why {idle}", "bob")
    assert f"Job {idle} has ended as FAILED" in report
    assert re.search(rf"Run 1 on gpu1: ended for idle GPUs: its GPU was {EVIDENCE}", report)


def test_idle_srun_is_warned_on_its_terminal_and_ended(lab):
    result = lab.nodes["gpu1"].run("flurm srun --gpus 1 sleep 999", "bob")
    assert result.exit != 0
    assert "This job will be ended in" in result.stderr


def test_evidence_outlives_the_controllers_record_of_the_job(lab):
    lab.controller.check("flurm config set min_job_age=2")
    try:
        job_id = lab.submit("bob", "--gpus 1 /mnt/train.sh 0")
        lab.wait_for_jobs("-t all -u bob", [], "%i")
        assert re.search(f"ended for idle GPUs: its GPU was {EVIDENCE}", lab.check(f"flurm why {job_id}", "bob"))
    finally:
        lab.controller.check("flurm config unset min_job_age")


def test_occupied_gpu_is_not_allocated_until_it_is_free_and_a_display_server_does_not_count(lab):
    xorg, pid = start_outside(lab, 0, "Xorg", "root"), start_outside(lab, 1)
    gpus = wait_for_gpus(lab, lambda gpus: gpus[1]["state"] == "occupied")
    assert (gpus[0]["state"], gpus[1]["outside"][0]["user"]) == ("free", "carol")
    assert f"outside FLURM: sleep (pid {pid})" in lab.check("flurm gpus", "alice")
    wide = lab.submit("alice", f"--gpus {GPUS_PER_NODE} -w gpu1 -N1 /mnt/train.sh 90")
    lab.wait_for_jobs("", ["Resources"], "%r")
    assert "1 occupied by processes outside FLURM" in lab.check(f"flurm why {wide}", "alice")
    assert lab.check("flurm srun --gpus 3 -w gpu1 -N1 printenv SLURM_STEP_GPUS", "bob") == "0,2,3\n"
    lab.nvidia["gpu1"].set(1, processes="")
    lab.wait_for_jobs("", ["RUNNING"])
    lab.check(f"kill {pid} {xorg}")


def test_gpu_goes_to_the_next_job_only_when_its_memory_is_released(lab):
    lab.controller.check("flurm config set kill_wait=8")
    try:
        first = lab.submit("alice", f"--gpus {GPUS_PER_NODE} -w gpu1 'echo 8192 > {LIBRARIES}/memory_mib.1'")
        second = lab.submit("bob", f"--gpus {GPUS_PER_NODE} -w gpu1 -N1 true")
        lab.wait_for_jobs("", ["COMPLETING", "PENDING"])
        lab.wait_for_jobs("", [second], "%i")
    finally:
        lab.controller.check("flurm config unset kill_wait")
    assert "1 occupied by the memory of an ended job" in lab.check(f"flurm why {second}", "bob")
    for listing in (lab.check("flurm gpus", "bob"), fetch_page(lab.controller, "/gpus")):
        assert re.search(r"the driver has not released (8,192 MiB|8 GiB) of an ended job", listing)
    assert lab.check("flurm srun --gpus 3 -w gpu1 -N1 printenv SLURM_STEP_GPUS", "bob") == "0,2,3\n"
    assert lab.jobs(f"-j {second}") == ["PENDING"]
    lab.nvidia["gpu1"].set(1, memory_mib=0)
    lab.check(f"flurm wait {first} {second}")


def test_job_still_waits_for_its_gpu_after_a_restart_of_the_node_daemon(lab):
    job_id = lab.submit("alice", f"--gpus 1 -w gpu1 'echo $$ {GIB} 0 > {LIBRARIES}/processes.0; sleep 999'")
    lab.submit("alice", "--gpus 1 -w gpu1 /mnt/train.sh 90")  # It shows the new daemon that the PIDs are its own.
    wait_for_gpus(lab, lambda gpus: gpus[1]["utilization_percent"] == 90)
    log = lab.nodes["gpu1"].path("/run/flurmd.log")
    lab.nodes["gpu1"].spawn(f"{WITH_LIBRARIES} flurmd --foreground --replace", "/run/flurmd.log")
    wait_until(lambda: log.exists() and "recovered jobs" in log.read_text(), TIMEOUT_S / 2)
    lab.check(f"flurm scancel {job_id}")
    wait_for_gpus(lab, lambda gpus: gpus[0]["unreleased_mib"] == 1024)


def test_part_of_a_gpu_limits_the_frameworks_in_scripts_and_steps(lab):
    show = "printenv XLA_PYTHON_CLIENT_MEM_FRACTION"
    assert lab.check(f"flurm run --gpus 0.5 '{show}; flurm srun {show}'", "alice") == "0.4813\n" * 2


def test_job_that_fails_before_the_next_sample_runs_again_because_of_its_neighbor(lab):
    greedy = lab.submit("alice", "--gpus 0.25 -w gpu1 'echo $$ > greedy; sleep 999'")
    overdraw = f"until [ -s greedy ]; do sleep .1; done; echo $(cat greedy) {35 * GIB} 9 > {LIBRARIES}/processes.0"
    modest = lab.submit("alice", f"--gpus 0.5 -w gpu1 '[ -n \"$SLURM_RESTART_COUNT\" ] || {{ {overdraw}; false; }}'")
    lab.wait_for_jobs(f"-j {greedy}", ["COMPLETING"])
    lab.nvidia["gpu1"].set(0, processes="")
    lab.check(f"flurm wait {modest}", "alice")
    assert f"failed while job {greedy} exceeded its part of their GPU" in lab.check(f"flurm why {modest}", "alice")


def test_private_data_hides_other_users_jobs(lab):
    start_two_users(lab)
    lab.controller.check("flurm config set PrivateData=jobs")
    try:
        assert {job["user"] for gpu in list_gpus(lab, "bob") for job in gpu["jobs"]} == {"bob"}
        assert "alice" not in fetch_page(lab.controller, "/gpus", "bob") + fetch_page(lab.controller, "/metrics", "bob")
        lab.controller.check("flurm config set PrivateData=nodes")
        assert "only operators can list the GPUs" in lab.nodes["gpu1"].run("flurm gpus", "bob").stderr
    finally:
        lab.controller.check("flurm config unset PrivateData")


def test_follower_shows_the_samples_and_a_new_leader_keeps_a_gpu_occupied(lab):
    followers = [lab.add_controller(name) for name in ("ctl2", "ctl3")]
    pid = start_outside(lab, 0)
    wait_until(lambda: f"sleep (pid {pid})" in fetch_page(followers[0], "/gpus"), TIMEOUT_S / 2)
    as_visitor = "import urllib.request as r; print(r.urlopen('http://localhost:9090/gpus').read().decode())"
    assert "outside FLURM:</span> a process" in followers[0].check(f"python -c {shlex.quote(as_visitor)}", "bob")
    wait_for_gpus(lab, lambda gpus: gpus[0]["state"] == "occupied")
    lab.submit("alice", f"--gpus {GPUS_PER_NODE} -w gpu1 -N1 /mnt/train.sh 90")
    lab.wait_for_jobs("", ["Resources"], "%r")
    lab.controller.power_off()
    wait_for_gpus(lab, lambda gpus: gpus[0]["outside"])
    assert lab.jobs() == ["PENDING"]
    lab.nvidia["gpu1"].set(0, processes="")
    lab.wait_for_jobs("", ["RUNNING"])
    lab.check(f"kill {pid}")
