"""Who a job runs as comes from the credential and from the host's users and groups, never from what a client claims.

What is asked of FLURM is asked of Debian's slurmctld and slurmd as well, and the same is expected of both. Here alice
is in the group `project` besides her own.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import await_job, await_node, await_text, field, start_real_slurmd, submit
from tests.slurm.rights_story import await_up
from tests.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

CHECKOUT = Path(__file__).parents[2]
CONF = slurm_conf().replace("SlurmUser=root", "SlurmUser=bob") + "SlurmctldParameters=allow_user_triggers\n"
ALICE, BOB, ROOT, SHADOW, PROJECT, UNSET = 1001, 1002, 0, 42, 3001, 0xFFFFFFFE
INVALID_USER, INVALID_GROUP = 2010, 2113
OWN_GROUPS = "groups=1001(alice),3001(project)"
TAKEN = "RESPONSE_SUBMIT_BATCH_JOB"
OLDER = f"""\
[flurm]
slurm_conf = "/etc/slurm/slurm.conf"
state_dir = "{CLUSTER_DIR}/flurm"
"""
HOOK = f"""\
def job_submit(job, partitions, uid):
    with open("{CLUSTER_DIR}/asked", "a") as asked:
        print(uid, job.user_id, job.group_id, file=asked)
"""
SUBMIT, TEST, UPDATE = "REQUEST_SUBMIT_BATCH_JOB", "REQUEST_JOB_WILL_RUN", "REQUEST_UPDATE_JOB"


def _machine() -> Sandbox:
    if reason := why_not("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    sandbox = Sandbox()
    sandbox.run(f"echo project:x:{PROJECT}:alice >> /etc/group")
    sandbox.open_to_others(CHECKOUT, Path(os.__file__), Path(sys.executable).resolve(), PROGRAMS)
    return sandbox


@pytest.fixture(scope="module", params=[pytest.param("slurm", marks=thorough_only), "flurm"])
def site(request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    """A controller and its node n1, of Slurm or of FLURM."""
    with _machine() as sandbox:
        if request.param == "flurm":
            start_flurm(sandbox, CONF, nodes=("n1",))
        else:
            sandbox.write("/etc/slurm/slurm.conf", CONF)
            sandbox.run(f"mkdir -p {CLUSTER_DIR}/state; chown bob {CLUSTER_DIR} {CLUSTER_DIR}/state")
            sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", user="bob")
            await_up(sandbox)
            start_real_slurmd(sandbox, "n1", CONF)
        await_node(sandbox, "n1")
        yield sandbox


def told(sandbox: Sandbox, user: str, request: str, *claims: tuple[int, int]) -> list[int | str]:
    """What the controller says to a user's requests in the name of others."""
    words = [f"{request}:{uid}:{gid}" for uid, gid in claims]
    command = [sys.executable, "-m", "tests.slurm.claim_ids", *words]
    asked = sandbox.run(command, user, env={"PYTHONPATH": str(CHECKOUT)})
    assert asked.exit == 0, asked
    return json.loads(asked.stdout)


def id_in_job(sandbox: Sandbox, job: str) -> str:
    """What `id` printed in a job of alice's."""
    await_job(sandbox, job, "COMPLETED")
    return sandbox.read(f"/mnt/alice/slurm-{job}.out").strip()


@pytest.mark.parametrize("request_", [SUBMIT, TEST])
def test_a_user_gets_no_job_with_another_group_or_in_another_name(site: Sandbox, request_: str) -> None:
    groups = [(ALICE, ROOT), (ALICE, SHADOW), (ALICE, PROJECT), (UNSET, ROOT)]
    assert told(site, "alice", request_, *groups) == [INVALID_GROUP] * 4
    users = [(BOB, ALICE), (BOB, BOB), (ROOT, ROOT), (99, UNSET)]
    assert told(site, "alice", request_, *users) == [INVALID_USER] * 4


def test_a_user_changes_no_job_in_another_name(site: Sandbox) -> None:
    assert told(site, "alice", UPDATE, (BOB, UNSET), (ROOT, ROOT)) == [INVALID_USER] * 2


def test_a_user_who_names_himself_or_nobody_gets_a_job_of_his_own(site: Sandbox) -> None:
    assert told(site, "alice", SUBMIT, (ALICE, ALICE), (UNSET, UNSET), (ALICE, UNSET)) == [TAKEN] * 3
    assert set(site.run("squeue -h -n claimed -u alice -o '%u %g'").stdout.splitlines()) == {"alice alice"}


@pytest.mark.parametrize("operator", ["root", "bob"])
def test_root_and_slurm_user_submit_for_anybody(site: Sandbox, operator: str) -> None:
    site.run("scancel -n claimed")
    assert told(site, operator, SUBMIT, (ALICE, SHADOW), (ROOT, PROJECT)) == [TAKEN] * 2
    seen = site.run("squeue -h -n claimed -t pending -S i -o '%u %g'").stdout
    assert seen.splitlines() == ["alice shadow", "root project"]


def test_a_job_has_exactly_the_groups_of_its_user(site: Sandbox) -> None:
    assert id_in_job(site, submit(site, "", "id")) == f"uid=1001(alice) gid=1001(alice) {OWN_GROUPS}"


def test_who_has_switched_his_group_submits_with_it(site: Sandbox) -> None:
    done = site.run('sg project -c "sbatch --parsable --wrap id"', "alice")
    shown = id_in_job(site, done.stdout.strip())
    assert shown == "uid=1001(alice) gid=3001(project) groups=3001(project),1001(alice)"


@pytest.fixture(scope="module")
def flurm() -> Iterator[Sandbox]:
    """FLURM on the state of a controller that believed what clients said of groups."""
    with _machine() as sandbox:
        sandbox.write("/etc/slurm/slurm.conf", CONF + "JobSubmitPlugins=python\n")
        sandbox.write("/etc/slurm/job_submit.py", HOOK)
        sandbox.write(f"{CLUSTER_DIR}/older.toml", OLDER)
        command = [sys.executable, "-m", "tests.slurm.older_state", f"{CLUSTER_DIR}/older.toml"]
        founded = sandbox.run(command, env={"PYTHONPATH": str(CHECKOUT)})
        assert founded.exit == 0, founded
        start_flurm(sandbox, "", nodes=("n1",))
        await_node(sandbox, "n1")
        yield sandbox


def test_a_group_that_was_only_claimed_waits_for_an_administrator(flurm: Sandbox) -> None:
    assert flurm.run("scontrol release 70000", "alice").exit == 0
    await_reason(flurm, "70000", "JobHeldAdmin")
    assert flurm.read("/mnt/alice/older") == ""
    told_why = "alice is not in the group root on this host: `scontrol release 70000` lets it run with that group"
    assert f"AdminComment={told_why}" in flurm.run("scontrol show job 70000", "alice").stdout
    assert "permission denied" in flurm.run("scontrol release 70000", "alice").stderr
    flurm.run("scontrol update jobid=70000 starttime=now; scontrol release 70000")
    await_job(flurm, "70000", "COMPLETED")
    assert flurm.read("/mnt/alice/older").startswith("uid=1001(alice) gid=0(root) ")


def test_a_sites_hook_is_not_asked_about_a_job_in_another_name(flurm: Sandbox) -> None:
    assert told(flurm, "alice", SUBMIT, (ROOT, ROOT), (ALICE, ROOT), (ALICE, ALICE))[2] == TAKEN
    assert flurm.read(f"{CLUSTER_DIR}/asked") == "1001 1001 1001\n"


@pytest.mark.keys("SlurmctldParameters.allow_user_triggers")
def test_a_trigger_runs_as_its_user_with_his_own_groups(flurm: Sandbox) -> None:
    flurm.write("/mnt/alice/trigger.sh", "#!/bin/sh\nid > /mnt/alice/triggered\n", "alice", 0o755)
    assert flurm.run("strigger --set --node=n1 --drained --program=/mnt/alice/trigger.sh", "alice").exit == 0
    flurm.run("scontrol update nodename=n1 state=drain reason=x")
    assert await_text(flurm, "/mnt/alice/triggered", "\n") == f"uid=1001(alice) gid=1001(alice) {OWN_GROUPS}\n"


def await_reason(sandbox: Sandbox, job: str, reason: str, deadline_s: float = 20) -> None:
    """Wait until a job waits for a reason."""
    give_up = time.monotonic() + deadline_s
    while field(sandbox, job, "Reason") != reason:
        assert time.monotonic() < give_up, sandbox.run(f"scontrol show job {job}").stdout
        time.sleep(0.05)
