"""Tests that Slurm's commands print the same output with FLURM as with slurmdbd and slurmctld."""

import shlex
from itertools import combinations

import pytest

from tests.support.accounting import scenarios
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.slurm.cluster import ALL_RELEASES
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
SCENARIO_NAMES = sorted(path.name for path in scenarios.SCENARIO_DIR.iterdir() if path.is_file())
DATABASES = ("sqlite", "postgresql", "mariadb")
DEFAULT_CASES = {
    "rights-24.11-embedded-sqlite",
    "history-24.11-flurmdbd-postgresql",
    "jobs-22.05-embedded-sqlite-flurm-flurmd",
}


def deployments_for(name):
    """Return the deployments on which the named scenario can run."""
    if name not in scenarios.SCENARIOS_WITH_JOBS:
        needs_dbd = name in ("history", "federations")
        return [Deployment("flurmdbd", database) for database in DATABASES] + [Deployment("embedded")] * (not needs_dbd)
    return [
        *(
            Deployment("embedded", database, "flurm", "flurmd" if database == "sqlite" else "slurmd")
            for database in DATABASES
        ),
        Deployment("flurmdbd", "sqlite", "slurmctld", "slurmd"),
        Deployment("flurmdbd", "sqlite", "flurm"),
        Deployment("slurmdbd", "mariadb", "flurm", "slurmd"),
    ]


def pairwise_cases():
    """Yield the default cases, and enough others to cover all pairs of scenario, release and deployment."""
    remaining = {f"{n}-{r}-{c}": (n, r, c) for n in SCENARIO_NAMES for r in ALL_RELEASES for c in deployments_for(n)}
    uncovered = {pair for case in remaining.values() for pair in combinations(case, 2)}
    while uncovered:
        case_id = max(
            remaining,
            key=lambda key: (key in DEFAULT_CASES, len(uncovered.intersection(combinations(remaining[key], 2)))),
        )
        case = remaining.pop(case_id)
        uncovered -= {*combinations(case, 2)}
        yield pytest.param(*case, id=case_id, marks=[] if case_id in DEFAULT_CASES else [thorough_only])


@pytest.mark.keys(
    "AccountingStorageType", "AccountingStorageHost", "AccountingStoragePort", "AccountingStorageEnforce.associations",
    "AccountingStorageEnforce.wckeys", "AccountingStoreFlags.job_comment", "AccountingStoreFlags.job_script",
    "AccountingStoreFlags.job_env", "PartitionName.AllowAccounts", "PartitionName.DenyAccounts", "PrivateData.accounts",
    "PrivateData.events", "PrivateData.reservations", "PrivateData.users",
)  # fmt: skip
@pytest.mark.parametrize(("name", "release", "deployment"), list(pairwise_cases()))
def test_output_matches_recorded_slurm_output(name, release, deployment):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with scenarios.sandbox_for(name, deployment, release) as sandbox:
        assert scenarios.run_scenario(name, sandbox) == scenarios.golden_path(name, release).read_text()


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_slurmdbd_gets_exit_code_of_step_that_outlives_script(release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    task = 'trap "sleep 1; exit 2" TERM; touch up; sleep 20 & wait'
    script = f"srun sh -c {shlex.quote(task)} & until [ -e up ]; do sleep 0.1; done; exit 3"
    with AccountingSandbox(Deployment("slurmdbd", "mariadb", "flurm", "slurmd"), release, ()) as sandbox:
        job = sandbox.try_run(f"sbatch --parsable --wrap {shlex.quote(script)}", "alice").stdout.strip()
        sandbox.wait_until(f"sacct -nP -j {job}.0 -o exitcode | grep -qx 2:0")
        assert sandbox.check_output(f"sacct -nPX -j {job} -o exitcode,derivedexitcode").split() == ["3:0|2:0"]


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_sacctmgr_fails_on_invalid_parent_change(release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("embedded"), release) as sandbox:
        for entity in ("account physics", "account optics parent=physics", "cluster far", "account arts cluster=far"):
            sandbox.check_output(f"sacctmgr -i add {entity}")
        for parent in ("physics", "optics", "arts", "nowhere"):
            result = sandbox.try_run(f"sacctmgr -i modify account physics set parent={parent}")
            assert (result.exit, parent in result.stderr) == (1, True), result


@pytest.mark.goldens
class TestRealSlurm:
    @pytest.mark.parametrize("release", ALL_RELEASES)
    @pytest.mark.parametrize("name", SCENARIO_NAMES)
    def test_slurm_still_matches_recording(self, name, release):
        if reason := accounting_skip_reason(release):
            pytest.skip(reason)
        assert scenarios.run_on_slurm(name, release) == scenarios.golden_path(name, release).read_text()
