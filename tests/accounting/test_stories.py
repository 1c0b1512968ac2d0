"""Slurm's commands print under FLURM what they print under slurmdbd and slurmctld."""

import shlex
from itertools import combinations

import pytest

from tests.accounting import story
from tests.accounting.office import Cast, Office, why_not
from tests.slurm.cluster import ALL_RELEASES
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
NAMES = sorted(each.name for each in (story.HERE / "stories").iterdir())
DATABASES = ("sqlite", "postgresql", "mariadb")
DAILY = {
    "rights-24.11-embedded-sqlite",
    "history-24.11-flurmdbd-postgresql",
    "jobs-22.05-embedded-sqlite-flurm-flurmd",
}


def casts_of(name):
    if name not in story.WITH_JOBS:
        needs_a_daemon = name in ("history", "federations")
        return [Cast("flurmdbd", each) for each in DATABASES] + [Cast("embedded")] * (not needs_a_daemon)
    return [
        *(Cast("embedded", each, "flurm", "flurmd" if each == "sqlite" else "slurmd") for each in DATABASES),
        Cast("flurmdbd", "sqlite", "slurmctld", "slurmd"),
        Cast("flurmdbd", "sqlite", "flurm"),
        Cast("slurmdbd", "mariadb", "flurm", "slurmd"),
    ]


def cases():
    """The daily ones, and as many more as it takes for any two of story, release and cast to meet."""
    left = {f"{n}-{r}-{c}": (n, r, c) for n in NAMES for r in ALL_RELEASES for c in casts_of(n)}
    unmet = {pair for case in left.values() for pair in combinations(case, 2)}
    while unmet:
        title = max(left, key=lambda each: (each in DAILY, len(unmet.intersection(combinations(left[each], 2)))))
        case = left.pop(title)
        unmet -= {*combinations(case, 2)}
        yield pytest.param(*case, id=title, marks=[] if title in DAILY else [thorough_only])


@pytest.mark.keys(
    "AccountingStorageType", "AccountingStorageHost", "AccountingStoragePort", "AccountingStorageEnforce.associations",
    "AccountingStorageEnforce.wckeys", "AccountingStoreFlags.job_comment", "AccountingStoreFlags.job_script",
    "AccountingStoreFlags.job_env", "PartitionName.AllowAccounts", "PartitionName.DenyAccounts", "PrivateData.accounts",
    "PrivateData.events", "PrivateData.reservations", "PrivateData.users",
)  # fmt: skip
@pytest.mark.parametrize(("name", "release", "cast"), list(cases()))
def test_clients_get_what_real_slurm_gives(name, release, cast):
    if reason := why_not(release):
        pytest.skip(reason)
    with story.office_for(name, cast, release) as office:
        assert story.play(name, office) == story.golden(name, release).read_text()


@thorough_only
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_slurmdbd_has_the_code_of_a_step_that_ends_after_the_script(release):
    if reason := why_not(release):
        pytest.skip(reason)
    task = 'trap "sleep 1; exit 2" TERM; touch up; sleep 20 & wait'
    script = f"srun sh -c {shlex.quote(task)} & until [ -e up ]; do sleep 0.1; done; exit 3"
    with Office(Cast("slurmdbd", "mariadb", "flurm", "slurmd"), release, ()) as office:
        job = office.tries(f"sbatch --parsable --wrap {shlex.quote(script)}", "alice").stdout.strip()
        office.until(f"sacct -nP -j {job}.0 -o exitcode | grep -qx 2:0")
        assert office.does(f"sacct -nPX -j {job} -o exitcode,derivedexitcode").split() == ["3:0|2:0"]


@thorough_only
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_sacctmgr_fails_where_a_move_is_refused(release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Office(Cast("embedded"), release) as office:
        for each in ("account physics", "account optics parent=physics", "cluster far", "account arts cluster=far"):
            office.does(f"sacctmgr -i add {each}")
        for parent in ("physics", "optics", "arts", "nowhere"):
            done = office.tries(f"sacctmgr -i modify account physics set parent={parent}")
            assert (done.exit, parent in done.stderr) == (1, True), done


@thorough_only
@pytest.mark.goldens
class TestRealSlurm:
    @pytest.mark.parametrize("release", ALL_RELEASES)
    @pytest.mark.parametrize("name", NAMES)
    def test_it_still_gives_what_was_recorded(self, name, release):
        if reason := why_not(release):
            pytest.skip(reason)
        assert story.real(name, release) == story.golden(name, release).read_text()
