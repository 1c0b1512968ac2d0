"""The state, spool, backup and accounting databases of every frozen machine version open without loss."""

import pytest

from tests.support.accounting.sandbox import accounting_skip_reason
from tests.support.slurm.flurm_cluster import spawn_daemon
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.upgrade.frozen import directory_of, frozen_versions, is_intermediate
from tests.support.upgrade.frozen.installation import (
    BACKENDS,
    BACKUP,
    FLURM,
    STARTED_FILE,
    UNREPORTED_JOB,
    ReopenedInstallation,
)
from tests.thorough import THOROUGH, thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(accounting_skip_reason("22.05") is not None, reason=str(accounting_skip_reason("22.05"))),
    pytest.mark.parametrize("version", frozen_versions()),
    pytest.mark.deselect(when=lambda version, database=None: is_intermediate(version) and not THOROUGH),
    pytest.mark.timeout(300),
]


def assert_nothing_is_lost(site):
    assert site.run_queries(site.recorded) == site.recorded
    assert site.check_output("sbatch --parsable -H --wrap true") == f"{UNREPORTED_JOB + 1}\n"
    site.check_output("scontrol release 4")
    site.wait_until("sacct -nX -j 5 -o state | grep -q COMPLETED")
    assert site.check_output("cat slurm-4.out", "alice") == "from the old release\n"


@pytest.mark.parametrize(
    "database", [name if name == "sqlite" else pytest.param(name, marks=thorough_only) for name in BACKENDS]
)
def test_daemons_continue_with_the_files_of_the_release(version, database):
    with ReopenedInstallation(directory_of(version), database) as site:
        site.wait_until(f"sacct -nPX -j {UNREPORTED_JOB} -o state,exitcode | grep -qx 'FAILED|7:0'")
        assert not site.host_path(STARTED_FILE).exists(), "the job in the spool ran again"
        assert_nothing_is_lost(site)


@thorough_only
def test_backup_of_the_release_is_restored(version):
    with ReopenedInstallation(directory_of(version), "sqlite") as site:
        site.kill("flurm")
        site.check_output(f"rm -r {CLUSTER_DIR}/flurm && {FLURM} backup restore {BACKUP}")
        spawn_daemon(site, "flurm")
        site.wait_until("sacct -n -j 1 | grep -q COMPLETED")
        assert_nothing_is_lost(site)
