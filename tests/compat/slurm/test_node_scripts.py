"""Prologs, epilogs and health checks on flurmd, compared with Debian's slurmd under the same controller."""

import shutil
from collections.abc import Iterator

import pytest

from tests.support.slurm.flurm_cluster import start_flurm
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

pytestmark = [pytest.mark.slurm, thorough_only]

FLURMD_NODE, SLURMD_NODE = "n1", "n3"
SCRIPT_CONF = f"""\
Prolog={CLUSTER_DIR}/prolog.d/*
Epilog={CLUSTER_DIR}/epilog
TaskProlog={CLUSTER_DIR}/task_prolog
TaskEpilog={CLUSTER_DIR}/task_epilog
HealthCheckProgram={CLUSTER_DIR}/health
HealthCheckInterval=2
PrologFlags=Alloc
PrologEpilogTimeout=20
"""
OUTPUT_DIR = "/mnt/seen"
DUMP_ENV = f"""#!/bin/bash
( id -u; pwd; tr '\\0' '\\n' < /proc/$$/environ ) > {OUTPUT_DIR}/$(basename $0).$SLURMD_NODENAME
"""
SCRIPTS = {
    "prolog.d/1-fails": f"#!/bin/bash\n[ ! -e {OUTPUT_DIR}/prolog-fails ]\n",
    "prolog.d/2-trace": f"#!/bin/bash\necho $SLURMD_NODENAME >> {OUTPUT_DIR}/prologs.$SLURM_JOB_ID\n",
    "prolog.d/prolog": DUMP_ENV,
    "epilog": f"{DUMP_ENV}[ ! -e {OUTPUT_DIR}/epilog-fails ]\n",
    "task_prolog": f"{DUMP_ENV}echo export FROM_PROLOG=seen; echo print from the prolog\n",
    "task_epilog": DUMP_ENV,
    "health": f"#!/bin/bash\necho checked >> {OUTPUT_DIR}/health.$SLURMD_NODENAME\n",
}
SET_BY_SHELL = {"PWD", "SHLVL", "_"}
FLURMD_ONLY = {
    "prolog": {
        "SLURM_JOB_END_TIME",  # Set by releases after 22.05.
        "SLURM_JOB_START_TIME",
        "SLURM_JOB_OVERSUBSCRIBE",
        "SLURM_JOB_EXCLUSIVE",
        "SLURM_JOB_CORE_SPEC_COUNT",
        "SLURM_JOB_CORE_SPEC_TYPE",
        "SLURM_JOB_NODELIST",  # 22.05 sets only SLURM_NODELIST.
    },
    "task_prolog": {
        "SLURM_JOB_END_TIME",
        "SLURM_JOB_START_TIME",
        "SLURM_OOM_KILL_STEP",  # Since 24.11.
        "TMPDIR",  # slurmd sets it only for the batch script.
    },
    "task_epilog": {
        "SLURM_JOB_END_TIME",
        "SLURM_JOB_START_TIME",
        "SLURM_OOM_KILL_STEP",
        "TMPDIR",
        "SLURM_CPUS_ON_NODE",  # slurmd's TaskEpilog gets the job's variables but not the task's.
        "SLURM_GTIDS",
        "SLURM_JOB_GID",
    },
}
FLURMD_ONLY["epilog"] = FLURMD_ONLY["prolog"]
SLURMD_ONLY: dict[str, set[str]] = {
    "prolog": set(),
    "epilog": set(),
    "task_prolog": {"SLURM_WORKING_CLUSTER", "SLURM_NODE_ALIASES"},  # 24.11 sets neither for a batch script.
    "task_epilog": {"SLURM_WORKING_CLUSTER", "SLURM_NODE_ALIASES"},
}


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    """Start a FLURM controller, one flurmd and one slurmd, with scripts that record their environment."""
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with Sandbox() as box:
        conf = slurm_conf() + SCRIPT_CONF
        box.run(f"mkdir -m 1777 {OUTPUT_DIR}")
        for name, text in SCRIPTS.items():
            box.write(f"{CLUSTER_DIR}/{name}", text, mode=0o755)
        start_flurm(box, conf, nodes=(FLURMD_NODE,))
        start_real_slurmd(box, SLURMD_NODE, conf)
        for node in (FLURMD_NODE, SLURMD_NODE):
            wait_for_node_state(box, node)
        yield box


@pytest.fixture(scope="module")
def after_jobs(sandbox: Sandbox) -> Sandbox:
    """Return the sandbox after one job has run on each node."""
    for node in (FLURMD_NODE, SLURMD_NODE):
        job = submit(sandbox, f"-w {node} -o {node}.txt", "echo script $FROM_PROLOG; exit 3")
        wait_for_job_state(sandbox, job, "FAILED")
        wait_for_node_state(sandbox, node)
    return sandbox


@pytest.mark.keys("Prolog", "Epilog", "TaskProlog", "TaskEpilog")
@pytest.mark.parametrize("program", ["prolog", "epilog", "task_prolog", "task_epilog"])
def test_script_environment_matches_slurmd(after_jobs: Sandbox, program: str) -> None:
    on_flurmd, on_slurmd = (
        read_script_env(after_jobs, program, FLURMD_NODE),
        read_script_env(after_jobs, program, SLURMD_NODE),
    )
    assert set(on_flurmd) - set(on_slurmd) == FLURMD_ONLY[program]
    assert (
        set(on_slurmd) - set(on_flurmd) - {n for n in on_slurmd if n.startswith("SLURM_RLIMIT_")}
        == SLURMD_ONLY[program]
    )
    run_specific = {"SLURMD_NODENAME", "HOSTNAME", "SLURM_TOPOLOGY_ADDR", "SLURM_TASK_PID"}
    differing = {name for name in set(on_flurmd) & set(on_slurmd) if on_flurmd[name] != on_slurmd[name]} - run_specific
    assert differing <= {"SLURM_JOBID", "SLURM_JOB_ID", "SLURM_JOB_NODELIST", "SLURM_JOB_STDOUT", "SLURM_NODELIST"}


@pytest.mark.parametrize(("program", "uid"), [("prolog", "0"), ("epilog", "0"), ("task_prolog", "1001")])
def test_script_user_and_directory_match_slurmd(after_jobs: Sandbox, program: str, uid: str) -> None:
    on_flurmd, on_slurmd = (
        after_jobs.read(f"{OUTPUT_DIR}/{program}.{node}").splitlines()[:2] for node in (FLURMD_NODE, SLURMD_NODE)
    )
    assert on_flurmd == on_slurmd
    assert on_flurmd[0] == uid


@pytest.mark.parametrize("node", [FLURMD_NODE, SLURMD_NODE])
def test_a_task_prolog_sets_variables_and_prints(after_jobs: Sandbox, node: str) -> None:
    assert after_jobs.read(f"/mnt/alice/{node}.txt") == "from the prolog\nscript seen\n"


@pytest.mark.keys("PrologFlags.Alloc")
def test_with_alloc_the_prolog_runs_on_every_node_of_the_job(sandbox: Sandbox) -> None:
    job = submit(sandbox, f"-N2 -w {FLURMD_NODE},{SLURMD_NODE}", "true")
    wait_for_job_state(sandbox, job, "COMPLETED")
    assert sorted(sandbox.read(f"{OUTPUT_DIR}/prologs.{job}").split()) == [FLURMD_NODE, SLURMD_NODE]


@pytest.mark.parametrize("node", [FLURMD_NODE, SLURMD_NODE])
def test_a_prolog_that_fails_drains_the_node_and_holds_the_job(sandbox: Sandbox, node: str) -> None:
    sandbox.write(f"{OUTPUT_DIR}/prolog-fails", "")
    job = submit(sandbox, f"-w {node}", "true")
    wait_for_node_state(sandbox, node, "drained")
    sandbox.run(["rm", f"{OUTPUT_DIR}/prolog-fails"])
    wait_for_job_state(sandbox, job, "PENDING")
    assert get_job_field(sandbox, job, "Reason") == "launch_failed_requeued_held"
    assert sandbox.run(f"sinfo -h -n {node} -p debug -o %E").stdout == "Prolog error\n"
    assert sandbox.run(f"scancel {job}; scontrol update nodename={node} state=resume").exit == 0
    wait_for_node_state(sandbox, node)


@pytest.mark.parametrize("node", [FLURMD_NODE, SLURMD_NODE])
def test_a_job_that_may_not_be_requeued_is_cancelled_when_its_prolog_fails(sandbox: Sandbox, node: str) -> None:
    sandbox.write(f"{OUTPUT_DIR}/prolog-fails", "")
    job = submit(sandbox, f"--no-requeue -w {node}", "true")
    wait_for_job_state(sandbox, job, "CANCELLED")
    sandbox.run(["rm", f"{OUTPUT_DIR}/prolog-fails"])
    wait_for_node_state(sandbox, node, "drained")
    assert sandbox.run(f"scontrol update nodename={node} state=resume").exit == 0
    wait_for_node_state(sandbox, node)


@pytest.mark.parametrize("node", [FLURMD_NODE, SLURMD_NODE])
def test_an_epilog_that_fails_drains_the_node(sandbox: Sandbox, node: str) -> None:
    sandbox.write(f"{OUTPUT_DIR}/epilog-fails", "")
    job = submit(sandbox, f"-w {node}", "true")
    wait_for_job_state(sandbox, job, "COMPLETED")
    wait_for_node_state(sandbox, node, "drained")
    sandbox.run(["rm", f"{OUTPUT_DIR}/epilog-fails"])
    assert sandbox.run(f"sinfo -h -n {node} -p debug -o %E").stdout == "Epilog error\n"
    assert sandbox.run(f"scontrol update nodename={node} state=resume").exit == 0
    wait_for_node_state(sandbox, node)


@pytest.mark.keys("HealthCheckProgram", "HealthCheckInterval")
@pytest.mark.parametrize("node", [FLURMD_NODE, SLURMD_NODE])
def test_health_check_runs_periodically(sandbox: Sandbox, node: str) -> None:
    wait_for_file_text(sandbox, f"{OUTPUT_DIR}/health.{node}", "checked\n" * 3)


def read_script_env(sandbox: Sandbox, program: str, node: str) -> dict[str, str]:
    """Return the environment that a script recorded on a node."""
    lines = sandbox.read(f"{OUTPUT_DIR}/{program}.{node}").splitlines()[2:]
    variables = dict(line.split("=", 1) for line in lines if "=" in line)
    return {name: value for name, value in variables.items() if name not in SET_BY_SHELL}
