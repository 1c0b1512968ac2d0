"""Jobs with burst buffers: Debian's clients, and the script, see of FLURM what they see of slurmctld."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.buffers.yard import Yard
from tests.slurm import roots
from tests.slurm.cluster import RELEASES
from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

FAILED = "burst_buffer/lua: slurm_bb_{}: no luck"
LOST_TEARDOWN = re.compile(r"teardown for JobId=\d+ terminated by slurmctld")


def without_what_differs(text: str) -> str:
    """Times; ids, of which slurmctld spends one on a job that the script refuses; and the state in `scontrol show
    burst`, which it always gives as `allocated`."""
    return re.sub(
        r"7\d{4}\b|(CreateTime|\bState)=\S+|\d\d/\d\d/\d\d \d\d:\d\d:\d\d|(?<=Teardown time) ?[\d:]*", "", text
    )


def refusals(yard: Yard) -> dict[str, object]:
    seen: dict[str, object] = {}
    for user, directive in (("root", "x"), ("bob", "x"), ("alice", "fail=job_process"), ("alice", "crash=job_process")):
        seen[f"{user} {directive}"] = yard.say(f"sbatch --bb '#BB_LUA {directive}' --wrap true", user)
    for directive in ("capacity=1M", "capacity=0 pool=fast", "capacity=1M pool=none"):
        seen[directive] = yard.submit(directive).splitlines()[-1]  # FLURM says why in a line before
    seen["no directive"] = yard.say("srun --bb capacity=1M true", "alice")
    return seen


def in_and_out(yard: Yard) -> dict[str, object]:
    """One job goes all the way; another waits for room meanwhile, and a third for the first one's data."""
    seen: dict[str, object] = {}
    first = yard.submit("capacity=6000K pool=fast wait=data_out", "-o out --mail-type=stage_out", "echo $BUFFER")
    yard.await_call(first, "data_out")
    second = yard.submit("capacity=5M pool=fast wait=data_in")
    third = yard.say(f"sbatch --parsable -w n1 -d afterburstbuffer:{first} --wrap true", "alice")
    yard.until(yard.looks(first), "STAGE_OUT staging-out burst_buffer/lua: Stage-out in progress")
    yard.until(yard.looks(second), "PENDING pending BurstBufferResources")
    yard.until(f"squeue -h -j {third} -o '%T %r'", "PENDING Dependency")
    seen["squeue"] = yard.say("squeue -h -S i -o '%t %r'")
    seen["show burst"] = yard.say("scontrol show burst; scontrol -v -o show burst", "bob")
    seen["show job"] = yard.say(f"scontrol show job {first} | grep -E 'JobState|Burst'")
    seen["bbstat"] = yard.say("scontrol show bbstat pools all", "bob")
    if yard.is_new:  # FLURM's own commands print as 24.11 does, but for a field that 22.05 has not on the wire
        for words in ("-v show burst", "-o show burst", "show bbstat pools all", f"show job {first} | grep Burst"):
            own, theirs = (
                re.sub(r"\s+PollInterval=15", "", say(f"scontrol {words}")) for say in (yard.say_own, yard.say)
            )
            assert own == theirs
    seen["update"] = yard.say(f"scontrol update job={second} burstbuffer=x", "alice")
    yard.go(first)
    yard.until(yard.looks(first), "COMPLETED complete None")
    yard.until(yard.looks(second), "PENDING staging-in BurstBufferStageIn")
    yard.go(second)
    yard.until(yard.looks(second), "COMPLETED complete None")
    yard.until(f"squeue -h -t all -j {third} -o %T", "COMPLETED")
    yard.until(f"grep -c StageOut {CLUSTER_DIR}/mails", "1")
    seen["first"] = yard.calls(first), yard.say("cat /mnt/alice/out"), yard.say(f"cut -d ' ' -f 3- {CLUSTER_DIR}/mails")
    yard.say("echo '#BB_LUA from a file' > lines", "alice")
    seen["srun"] = yard.say("srun -Q -w n1 --bbf lines printenv BUFFER | tr -d 0-9", "alice")
    return seen


def cancelled(yard: Yard) -> dict[str, object]:
    """At each stage; the calls that the script gets tell what has been saved."""
    seen: dict[str, object] = {}
    for name, directive, stage, how in (
        ("without room", "capacity=11M pool=fast", "PENDING pending", ""),
        ("staging in", "wait=data_in", "PENDING staging-in", ""),
        ("getting ready", "wait=pre_run", "CONFIGURING pre-run", ""),
        ("running", "x", "RUNNING running", ""),
        ("running, in a hurry", "x", "RUNNING running", "--hurry"),
        ("staging out, in a hurry", "wait=data_out", "STAGE_OUT staging-out", "--hurry"),
    ):
        job = yard.submit(directive, "", "true" if "data_out" in directive else "sleep 600")
        if directive.startswith("wait="):
            yard.await_call(job, directive.removeprefix("wait="))
        yard.until(yard.looks(job) + " | cut -d ' ' -f 1,2", stage)
        said = yard.say(f"scancel {how} {job}", "bob") if how else "", yard.say(f"scancel {how} {job}", "alice")
        yard.until(yard.looks(job) + " | cut -d ' ' -f 2", "complete")
        yard.until(f"squeue -h -t all -j {job} -o %T", "COMPLETED" if "data_out" in directive else "CANCELLED")
        seen[name] = yard.calls(job), said
    return seen


def failures(yard: Yard) -> dict[str, object]:
    seen: dict[str, object] = {}
    going_out = yard.submit("fail=data_out")
    yard.until(yard.looks(going_out), f"STAGE_OUT staging-out {FAILED.format('data_out')}")
    coming_in = yard.submit("capacity=1M pool=fast fail=data_in")
    yard.until(yard.looks(coming_in), f"PENDING staging-in {FAILED.format('data_in')}")
    seen["held"] = yard.say(f"scontrol release {coming_in}", "alice")
    seen["comment"] = yard.say(f"scontrol show job {coming_in} | grep SystemComment | sed s/slurm_bb_//")
    yard.say(f"scancel {coming_in}; scancel --hurry {going_out}", "alice")
    yard.until("scontrol show burst | grep -c JobID", "0")
    seen["kept until cancelled"] = yard.calls(coming_in), yard.calls(going_out)

    yard.sandbox.write("/etc/slurm/burst_buffer.conf", "StageInTimeout=5\nFlags=TeardownFailure\n")
    yard.say("scontrol reconfigure")
    yard.until("scontrol show burst | grep -o 'StageInTimeout=[0-9]*'", "StageInTimeout=5")
    endless = yard.submit("capacity=1M pool=fast wait=data_in")
    yard.until(yard.looks(endless) + " | cut -d ' ' -f 1-4", "PENDING complete burst_buffer/lua: slurm_bb_data_in:")
    seen["never ends"] = yard.calls(endless), yard.say(f"squeue -h -j {endless} -o %Q"), yard.say("scontrol show burst")
    return seen


def story(release: str, flurm: bool) -> dict[str, str]:
    """What is seen on the way; where it waits for something, that has to be the same too."""
    with Yard(release, "DenyUsers=bob\n", flurm=flurm) as yard:
        seen = refusals(yard) | in_and_out(yard) | cancelled(yard) | failures(yard)
    return {name: without_what_differs(str(each)) for name, each in seen.items()}


def story_of_slurmctld(release: str) -> dict[str, str]:
    """Told anew where slurmctld, which kills the scripts of a job that is cancelled, has hit the job's teardown too:
    it then keeps the buffer."""
    try:
        return story(release, flurm=False)
    except AssertionError as stuck:
        if not LOST_TEARDOWN.search(str(stuck)):
            raise
    return story(release, flurm=False)


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_data_are_staged_in_and_out_as_under_slurmctld(release):
    if reason := roots.missing():
        pytest.skip(reason)
    with ThreadPoolExecutor(1) as beside:
        theirs = beside.submit(story_of_slurmctld, release)
        of_flurm = story(release, flurm=True)
    assert of_flurm == theirs.result()
    assert "setup 1001 1001 fast 6291456,data_in," in of_flurm["first"] and "/fast/" in of_flurm["first"]
    assert "data_out" in of_flurm["running"] and "data_out" not in of_flurm["running, in a hurry"]
