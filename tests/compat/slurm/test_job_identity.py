"""A job's user and groups come from the credential and the host's user database, never from the request.

The tests that use `site` expect the same results from FLURM and from Debian's slurmctld and slurmd. Here alice has the
supplementary group `project`.
"""

import json
import os
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.permissions_scenario import wait_for_controller
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import (
    get_job_field,
    start_real_slurmd,
    submit,
    wait_for_file_text,
    wait_for_job_state,
    wait_for_node_state,
)
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

CHECKOUT = Path(__file__).parents[3]
CONF = slurm_conf().replace("SlurmUser=root", "SlurmUser=bob") + "SlurmctldParameters=allow_user_triggers\n"
ALICE, BOB, ROOT, SHADOW, PROJECT, UNSET = 1001, 1002, 0, 42, 3001, 0xFFFFFFFE
INVALID_USER, INVALID_GROUP = 2010, 2113
ALICE_GROUPS = "groups=1001(alice),3001(project)"
ACCEPTED = "RESPONSE_SUBMIT_BATCH_JOB"
OLDER_TOML = f"""\
[flurm]
slurm_conf = "/etc/slurm/slurm.conf"
state_dir = "{CLUSTER_DIR}/flurm"
"""
HOOK = f"""\
def job_submit(job, partitions, uid):
    with open("{CLUSTER_DIR}/asked", "a") as asked:
        print(uid, job.user_id, job.group_id, file=asked)
"""
SUBMIT, WILL_RUN, UPDATE = "REQUEST_SUBMIT_BATCH_JOB", "REQUEST_JOB_WILL_RUN", "REQUEST_UPDATE_JOB"


def _make_sandbox() -> Sandbox:
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    sandbox = Sandbox()
    sandbox.run(f"echo project:x:{PROJECT}:alice >> /etc/group")
    sandbox.expose_paths(CHECKOUT, Path(os.__file__), Path(sys.executable).resolve(), PROGRAMS)
    return sandbox


@pytest.fixture(scope="module", params=[pytest.param("slurm", marks=thorough_only), "flurm"])
def site(request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    """Start a Slurm or FLURM controller with the node n1."""
    with _make_sandbox() as sandbox:
        if request.param == "flurm":
            start_flurm(sandbox, CONF, nodes=("n1",))
        else:
            sandbox.write("/etc/slurm/slurm.conf", CONF)
            sandbox.run(f"mkdir -p {CLUSTER_DIR}/state; chown bob {CLUSTER_DIR} {CLUSTER_DIR}/state")
            sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", user="bob")
            wait_for_controller(sandbox)
            start_real_slurmd(sandbox, "n1", CONF)
        wait_for_node_state(sandbox, "n1")
        yield sandbox


def send_claims(sandbox: Sandbox, user: str, request: str, *claims: tuple[int, int]) -> list[int | str]:
    """Send one request as `user` for each claimed (uid, gid), and return the error codes or response types."""
    args = [f"{request}:{uid}:{gid}" for uid, gid in claims]
    command = [sys.executable, "-m", "tests.support.slurm.claim_ids", *args]
    result = sandbox.run(command, user, env={"PYTHONPATH": str(CHECKOUT)})
    assert result.exit == 0, result
    return json.loads(result.stdout)


def id_in_job(sandbox: Sandbox, job: str) -> str:
    """Wait for alice's job to complete and return the output of its `id` command."""
    wait_for_job_state(sandbox, job, "COMPLETED")
    return sandbox.read(f"/mnt/alice/slurm-{job}.out").strip()


@pytest.mark.parametrize("request_", [SUBMIT, WILL_RUN])
def test_user_cannot_submit_with_other_uid_or_gid(site: Sandbox, request_: str) -> None:
    groups = [(ALICE, ROOT), (ALICE, SHADOW), (ALICE, PROJECT), (UNSET, ROOT)]
    assert send_claims(site, "alice", request_, *groups) == [INVALID_GROUP] * 4
    users = [(BOB, ALICE), (BOB, BOB), (ROOT, ROOT), (99, UNSET)]
    assert send_claims(site, "alice", request_, *users) == [INVALID_USER] * 4


def test_user_cannot_update_job_with_other_uid(site: Sandbox) -> None:
    assert send_claims(site, "alice", UPDATE, (BOB, UNSET), (ROOT, ROOT)) == [INVALID_USER] * 2


def test_own_or_unset_ids_submit_as_calling_user(site: Sandbox) -> None:
    assert send_claims(site, "alice", SUBMIT, (ALICE, ALICE), (UNSET, UNSET), (ALICE, UNSET)) == [ACCEPTED] * 3
    assert set(site.run("squeue -h -n claimed -u alice -o '%u %g'").stdout.splitlines()) == {"alice alice"}


@pytest.mark.parametrize("operator", ["root", "bob"])
def test_root_and_slurm_user_can_submit_as_any_user(site: Sandbox, operator: str) -> None:
    site.run("scancel -n claimed")
    assert send_claims(site, operator, SUBMIT, (ALICE, SHADOW), (ROOT, PROJECT)) == [ACCEPTED] * 2
    output = site.run("squeue -h -n claimed -t pending -S i -o '%u %g'").stdout
    assert output.splitlines() == ["alice shadow", "root project"]


def test_a_job_has_exactly_the_groups_of_its_user(site: Sandbox) -> None:
    assert id_in_job(site, submit(site, "", "id")) == f"uid=1001(alice) gid=1001(alice) {ALICE_GROUPS}"


def test_job_uses_group_selected_with_sg(site: Sandbox) -> None:
    result = site.run('sg project -c "sbatch --parsable --wrap id"', "alice")
    output = id_in_job(site, result.stdout.strip())
    assert output == "uid=1001(alice) gid=3001(project) groups=3001(project),1001(alice)"


@pytest.fixture(scope="module")
def flurm() -> Iterator[Sandbox]:
    """Start FLURM from the state of an older controller that trusted the group ID sent by clients."""
    with _make_sandbox() as sandbox:
        sandbox.write("/etc/slurm/slurm.conf", CONF + "JobSubmitPlugins=python\n")
        sandbox.write("/etc/slurm/job_submit.py", HOOK)
        sandbox.write(f"{CLUSTER_DIR}/older.toml", OLDER_TOML)
        command = [sys.executable, "-m", "tests.support.slurm.older_state", f"{CLUSTER_DIR}/older.toml"]
        result = sandbox.run(command, env={"PYTHONPATH": str(CHECKOUT)})
        assert result.exit == 0, result
        start_flurm(sandbox, "", nodes=("n1",))
        wait_for_node_state(sandbox, "n1")
        yield sandbox


@thorough_only
def test_job_with_unverified_group_is_held_for_administrator(flurm: Sandbox) -> None:
    assert flurm.run("scontrol release 70000", "alice").exit == 0
    wait_for_reason(flurm, "70000", "JobHeldAdmin")
    assert flurm.read("/mnt/alice/older") == ""
    comment = "alice is not in the group root on this host: `scontrol release 70000` lets it run with that group"
    assert f"AdminComment={comment}" in flurm.run("scontrol show job 70000", "alice").stdout
    assert "permission denied" in flurm.run("scontrol release 70000", "alice").stderr
    flurm.run("scontrol update jobid=70000 starttime=now; scontrol release 70000")
    wait_for_job_state(flurm, "70000", "COMPLETED")
    assert flurm.read("/mnt/alice/older").startswith("uid=1001(alice) gid=0(root) ")


def test_job_submit_hook_is_not_called_for_forged_ids(flurm: Sandbox) -> None:
    assert send_claims(flurm, "alice", SUBMIT, (ROOT, ROOT), (ALICE, ROOT), (ALICE, ALICE))[2] == ACCEPTED
    assert flurm.read(f"{CLUSTER_DIR}/asked") == "1001 1001 1001\n"


@thorough_only
@pytest.mark.keys("SlurmctldParameters.allow_user_triggers")
def test_trigger_runs_with_uid_and_groups_of_its_user(flurm: Sandbox) -> None:
    flurm.write("/mnt/alice/trigger.sh", "#!/bin/sh\nid > /mnt/alice/triggered\n", "alice", 0o755)
    assert flurm.run("strigger --set --node=n1 --drained --program=/mnt/alice/trigger.sh", "alice").exit == 0
    flurm.run("scontrol update nodename=n1 state=drain reason=x")
    assert (
        wait_for_file_text(flurm, "/mnt/alice/triggered", "\n") == f"uid=1001(alice) gid=1001(alice) {ALICE_GROUPS}\n"
    )


def wait_for_reason(sandbox: Sandbox, job: str, reason: str, timeout_s: float = 20) -> None:
    """Wait until a job has the given pending reason."""
    deadline = time.monotonic() + timeout_s
    while get_job_field(sandbox, job, "Reason") != reason:
        assert time.monotonic() < deadline, sandbox.run(f"scontrol show job {job}").stdout
        time.sleep(0.05)
