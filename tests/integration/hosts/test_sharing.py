"""Fair share, quotas and preemptible jobs in a lab with default settings, and the manual's commands for them."""

import json
import re
import shlex

import pytest

from tests.support.hosts.gpu_lab import GpuLab
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.transcripts import parse_examples, read_section
from tests.support.waiting import poll, wait_until
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts]
PAGE = "docs/user-guide/sharing-gpus.md"
TRAIN = """
import os, signal, sys, time

def save(number, frame):
    print("saving", flush=True)
    while not os.path.exists("may-save"):
        time.sleep(0.1)
    print("saved", flush=True)
    sys.exit(0)

signal.signal(signal.SIGTERM, save)
print("run", os.environ.get("SLURM_RESTART_COUNT", 0), flush=True)
time.sleep(999)
"""


@pytest.fixture(scope="module")
def shared_lab():
    with GpuLab.create() as lab:
        yield lab


@pytest.fixture
def lab(shared_lab):
    """The lab, with an empty queue and no quotas."""
    yield shared_lab
    shared_lab.cancel_all_jobs()
    shared_lab.check("flurm quota unset --per-user")


def quotas(lab, user="root"):
    """Return the GPUs of each quota that a user sees, as (used, limit, preemptible)."""
    rows = json.loads(lab.check("flurm quota show --json", user))
    return {row["name"]: tuple(row[key].get("gpus") for key in ("used", "limits", "preemptible")) for row in rows}


def shares(lab):
    """Return (RawUsage, FairShare) by user."""
    rows = (line.split("|") for line in lab.check("flurm sshare -anP -o user,rawusage,fairshare").splitlines())
    return {user: (int(usage), float(factor)) for user, usage, factor in rows if user}


def wait_for_output(lab, user, line):
    wait_until(lambda: line in lab.check("cat train.out || true", user).splitlines(), TIMEOUT_S / 2)


def test_first_job_of_a_new_user_passes_a_sweep(lab):
    sweep = lab.submit("alice", "--gpus 1 --array 1-40 sleep 999")
    lab.wait_for_jobs("-t R", ["alice"] * 8, "%u")
    job_id = lab.submit("bob", "--gpus 1 --time 10 sleep 999")
    assert lab.check("flurm sacctmgr -nP show user alice,bob format=user,defaultaccount").split() == [
        "alice|default",
        "bob|default",
    ]
    wait_until(lambda: shares(lab)["bob"][1] > shares(lab)["alice"][1])
    lab.check(f"flurm cancel {sweep}_1", "alice")
    lab.wait_for_jobs(f"-j {job_id}", ["RUNNING"])


def test_gpus_are_billed(lab):
    job_id = lab.submit("carol", "--gpus 4 --cpus 1 --mem 100M sleep 999")
    lab.wait_for_jobs(f"-j {job_id}", ["RUNNING"])
    assert "billing=16" in wait_until(lambda: lab.check(f"flurm sacct -nXP -j {job_id} -s R -o alloctres"))


def test_quota_holds_jobs_and_is_named(lab):
    lab.check("flurm quota set --per-user gpus=2")
    sweep = lab.submit("alice", "--gpus 1 --array 1-9 sleep 999")
    lab.wait_for_jobs("", ["None"] * 2 + ["QOSMaxGRESPerUser"] * 7, "%r")
    assert quotas(lab, "alice") == {"": (None, 2, None), "alice": (2, 2, 0)}
    wait_until(lambda: "the per-user quota gpus=2" in lab.check(f"flurm why {sweep}", "alice"), TIMEOUT_S)
    assert lab.check("flurm sacctmgr -nP show qos normal format=maxtrespu") == "gres/gpu=2\n"
    assert "only an administrator" in lab.controller.run("flurm quota set --user alice gpus=8", "alice").stderr

    lab.check("flurm quota set --user alice gpus=5")
    lab.wait_for_jobs("-t R", ["alice"] * 5, "%u")
    wait_until(lambda: "the quota gpus=5 of user alice" in lab.check(f"flurm why {sweep}", "alice"), TIMEOUT_S)
    lab.check("flurm quota unset --user alice")
    assert quotas(lab)["alice"] == (5, 2, 0)
    assert "set quota" in lab.controller.check("flurm audit")


def test_changes_that_strand_jobs_need_force(lab):
    lab.submit("bob", "--hold --gpus 3 --time 60 true")
    for change in ("quota set --per-user gpus=2", "config set partitions.debug.max_time=30"):
        refused = lab.controller.run(f"flurm {change}")
        assert refused.exit == 1 and "1 queued job(s) could never start" in refused.stderr
    assert "Warning: 1 queued job(s)" in lab.controller.run("flurm quota set --force --per-user gpus=2").stderr
    trial = lab.controller.run("flurm config set --dry-run --force partitions.debug.allow_accounts=vision")
    assert "Warning: the change locks out these users:" in trial.stderr and "bob" in trial.stderr


@pytest.mark.parametrize("launcher", ["", "srun"], ids=["script", "step"])
def test_preemptible_job_saves_its_work_and_runs_again(lab, launcher):
    lab.check("flurm quota set --per-user gpus=4")
    lab.controller.path("/mnt/carol/train.py").write_text(TRAIN)
    script = (
        f"#!/bin/bash\n#FLURM --preemptible --retries=1\n#SBATCH -G4 -o train.out\n{launcher} python train.py\ntrue"
    )
    lab.controller.path("/mnt/carol/train.sh").write_text(script)
    lab.submit("carol", "--gpus 4 sleep 999")
    victim = lab.check("rm -f may-save train.out; flurm sbatch --parsable train.sh", "carol").strip()
    wait_for_output(lab, "carol", "run 0")
    assert quotas(lab, "carol")["carol"] == (4, 4, 4)

    job_id = lab.submit("bob", "--gpus 1 sleep 999")
    wait_for_output(lab, "carol", "saving")
    assert "is being preempted" in lab.check(f"flurm why {victim}", "carol")
    assert lab.jobs(f"-j {job_id}") == ["PENDING"]
    lab.check("touch may-save", "carol")
    lab.wait_for_jobs(f"-j {job_id}", ["RUNNING"])
    lab.check(f"flurm cancel {job_id}", "bob")
    wait_for_output(lab, "carol", "run 1")
    assert "saved" in lab.check("cat train.out", "carol")


def test_job_that_ignores_the_signal_is_requeued_after_the_grace_period(lab):
    lab.check("flurm sacctmgr -i modify qos preemptible set GraceTime=2")
    lab.controller.check("flurm config set kill_wait=1")
    submit = "import flurm; print(flurm.submit('trap \"\" TERM; sleep 999', gpus=8, nodes=2, preemptible=True).id)"
    lab.controller.path("/mnt/alice/submit.py").write_text(submit)
    victim = lab.check("python submit.py", "alice").strip()
    lab.wait_for_jobs(f"-j {victim}", ["RUNNING preemptible"], "%T %q")
    assert lab.check("flurm run --gpus 1 echo done", "bob") == "done\n"
    lab.wait_for_jobs(f"-j {victim}", ["RUNNING"])
    assert "Restarts=1" in lab.check(f"flurm show {victim}", "alice")
    lab.check("flurm sacctmgr -i modify qos preemptible set GraceTime=60")
    lab.controller.check("flurm config unset kill_wait")


def test_preemptible_sweep_fills_the_gap_before_a_large_job_and_then_makes_way(lab):
    blocker = lab.submit("carol", "--gpus 1 sleep 999")
    lab.wait_for_jobs(f"-j {blocker}", ["RUNNING"])
    large = lab.submit("bob", "--gpus 8 --nodes 2 sleep 999")
    staggered_exit = "trap 'sleep $((SLURM_ARRAY_TASK_ID % 4)); exit' TERM; sleep 999 & wait"
    lab.submit("alice", f"--preemptible --gpus 1 --array 1-40 {shlex.quote(staggered_exit)}")
    lab.wait_for_jobs("-t R -u alice", ["RUNNING"] * 7)
    lab.check(f"flurm cancel {blocker}", "carol")
    lab.wait_for_jobs(f"-j {large}", ["RUNNING"])
    restarts = lab.check("flurm squeue -hr -u alice -O restartcnt").split()
    assert sorted(restarts) == ["0"] * 33 + ["1"] * 7


def test_run_is_preemptible(lab):
    lab.check("flurm quota set --per-user gpus=0")
    assert lab.check("flurm run --preemptible --gpus 2 printenv SLURM_JOB_QOS", "bob") == "preemptible\n"


def test_quotas_and_shares_survive_the_loss_of_the_leader():
    with GpuLab.create() as lab:
        for name in ("ctl2", "ctl3"):
            lab.add_controller(name)
        lab.check("flurm quota set --per-user gpus=3; flurm quota set --user alice gpus=5")
        sweep = lab.submit("alice", "--gpus 1 --array 1-40 sleep 999")
        lab.submit("carol", "--gpus 1 --array 1-4 sleep 999")
        lab.wait_for_jobs("-t R", ["alice"] * 5 + ["carol"] * 3, "%u")
        wait_until(lambda: shares(lab)["alice"][0] > shares(lab)["carol"][0] > 0, TIMEOUT_S)
        before = quotas(lab), shares(lab)

        lab.controller.power_off()
        wait_until(lambda: lab.nodes["gpu1"].run("flurm quota show").exit == 0, TIMEOUT_S)
        assert quotas(lab) == before[0]
        assert all(shares(lab)[user][0] >= before[1][user][0] for user in ("alice", "carol"))
        job_id = lab.submit("bob", "--gpus 1 sleep 999")
        wait_until(lambda: shares(lab)["bob"][1] > shares(lab)["carol"][1] > shares(lab)["alice"][1], TIMEOUT_S)
        lab.check(f"flurm cancel {sweep}_1", "alice")
        lab.wait_for_jobs(f"-j {job_id}", ["RUNNING"])
        lab.check(f"flurm cancel {job_id} {sweep}_2", "root")
        lab.check("flurm cancel --user carol")
        lab.wait_for_jobs("-t R", ["alice"] * 5, "%u")
        assert "the quota gpus=5 of user alice" in lab.check(f"flurm why {sweep}", "alice")


@in_lab("docs/user-guide/sharing-gpus.md")
def test_commands_of_the_manual():
    with GpuLab.create() as lab:
        lab.check("echo 'import time; time.sleep(999)' > train.py", "alice")

        def run(commands):
            lines = commands.splitlines()
            return "".join(
                lab.controller.check(line.removeprefix("sudo "), "root" if line.startswith("sudo ") else "alice")
                for line in lines
            )

        def run_for_headings(heading, page=PAGE):
            """Run commands whose example output comes from a longer history, and compare the tables' headings."""
            for commands, output in parse_examples(read_section(page, heading)):
                lines = [line.split() for line in run(commands).splitlines()]
                shown = re.sub("NOTE|DONE", "", output or "")  # These columns appear only if a row needs them.
                headings = [line.split() for line in shown.splitlines() if line.isupper() and "%" not in line]
                assert [words for words in headings if words not in lines] == [] and (headings or not output)

        run_for_headings("Seeing who uses the GPUs")
        run_for_headings("Ending jobs with idle GPUs")
        for heading in ("Quotas", "Preemptible jobs", "Fair share"):
            for commands, output in parse_examples(read_section(PAGE, heading)):
                is_query = commands.startswith(("flurm quota show", "flurm why"))
                result = poll(lambda: run(commands), 60 * is_query, until=output.__eq__) if output else run(commands)  # noqa: B023
                assert output in (None, result)
        run("sudo flurm config unset fair_sharing\nsudo flurm config set fair_sharing=true")
        lab.wait_for_jobs("-t R", ["normal"] * 4 + ["preemptible"], "%q")
        assert quotas(lab)["vision"] == (0, 6, 0)
        assert lab.check("flurm run printenv SLURM_JOB_ACCOUNT", "bob") == "vision\n"
        run_for_headings("Previewing a change", "docs/user-guide/sharing-rules.md")
        run("sudo flurm config set default_time_limit=8:00:00 --preview 30d")
