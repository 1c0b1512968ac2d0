"""The state directory, spool, backup and accounting databases of every frozen machine version open whole."""

import pytest

from tests.accounting.office import why_not
from tests.slurm.flurm_cluster import spawn
from tests.slurm.sandbox import CLUSTER_DIR
from tests.upgrade.frozen import directory_of, frozen_versions
from tests.upgrade.frozen.installation import BACKUP, CASTS, FLURM, STARTED_FILE, UNREPORTED_JOB, Reopened

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(why_not("22.05") is not None, reason=str(why_not("22.05"))),
    pytest.mark.parametrize("version", frozen_versions()),
    pytest.mark.timeout(300),
]


def assert_nothing_is_lost(site):
    assert site.printed(site.recorded) == site.recorded
    assert site.does("sbatch --parsable -H --wrap true") == f"{UNREPORTED_JOB + 1}\n"
    site.does("scontrol release 4")
    site.until("sacct -nX -j 5 -o state | grep -q COMPLETED")
    assert site.does("cat slurm-4.out", "alice") == "from the old release\n"


@pytest.mark.parametrize("database", CASTS)
def test_daemons_continue_with_the_files_of_the_release(version, database):
    with Reopened(directory_of(version), database) as site:
        site.until(f"sacct -nPX -j {UNREPORTED_JOB} -o state,exitcode | grep -qx 'FAILED|7:0'")
        assert not site.outside(STARTED_FILE).exists(), "the job in the spool ran again"
        assert_nothing_is_lost(site)


def test_backup_of_the_release_is_restored(version):
    with Reopened(directory_of(version), "sqlite") as site:
        site.kill("flurm")
        site.does(f"rm -r {CLUSTER_DIR}/flurm && {FLURM} backup restore {BACKUP}")
        spawn(site, "flurm")
        site.until("sacct -n -j 1 | grep -q COMPLETED")
        assert_nothing_is_lost(site)
