"""`flurm upgrade` and rollback while clients submit and jobs run."""

import pytest

import flurm
from tests.support.faults.daemons import Daemons
from tests.support.faults.hot_upgrade_helpers import (
    FAILING_EDITS,
    UPGRADE_EDITS,
    build_release,
    explain_missing_job,
)
from tests.support.faults.load import SubmitLoad
from tests.thorough import thorough_only

INSTALLED_VERSION = flurm.__version__


def running_version(cluster: Daemons) -> str:
    """Return the release that `flurm versions` shows as running."""
    return next(row["version"] for row in cluster.evaluate("versions()") if row["state"] == "runs")


def job_manager_state(cluster: Daemons) -> dict:
    return cluster.evaluate('sys.get_state("flurm_job_manager")')


@thorough_only
@pytest.mark.timeout(600)
def test_hot_upgrade_and_rollback_under_load(tmp_path):
    with Daemons() as cluster:
        cluster.wait_for_node()
        gate = tmp_path / "gate"
        running = {
            cluster.client.submit(f"until test -e {gate}; do sleep 0.1; done; exit {number}", name=f"running-{number}")
            for number in range(10)
        }
        newer = build_release(tmp_path / "newer", cluster, "9.0", UPGRADE_EDITS)
        broken = build_release(tmp_path / "broken", cluster, "9.1", UPGRADE_EDITS, FAILING_EDITS)
        load = SubmitLoad(cluster, clients=4, pause_s=0.5)  # a rate that slow hosts sustain without a growing queue
        load.start()
        try:
            before = {row["name"]: row["pid"] for row in _named_processes(cluster)}
            assert running_version(cluster) == INSTALLED_VERSION
            assert explain_missing_job(cluster) == "There is no job 999999."

            refused = cluster.run("upgrade", "--dry-run", str(broken))
            failed = cluster.run("upgrade", str(broken))
            assert (refused.returncode, refused.stderr) == (1, failed.stderr)
            assert (failed.returncode, "code_change of flurm_queue_manager failed" in failed.stderr) == (1, True)
            assert (running_version(cluster), explain_missing_job(cluster)) == (
                INSTALLED_VERSION,
                "There is no job 999999.",
            )
            assert "generation" not in job_manager_state(cluster)

            dry_run = cluster.run("upgrade", "--dry-run", str(newer))
            assert dry_run.returncode == 0 and "actors.queue_manager" in dry_run.stdout, dry_run
            assert running_version(cluster) == INSTALLED_VERSION

            upgraded = cluster.run("upgrade", str(newer))
            assert upgraded.returncode == 0, upgraded.stderr
            assert (running_version(cluster), explain_missing_job(cluster)) == ("9.0", "No job has the number 999999.")
            assert job_manager_state(cluster)["generation"] == 2
            later = cluster.client.submit("true", name="later")
            cluster.wait_for_jobs({cluster.client.submit("true", name="sooner")})
            assert cluster.client.jobs()[later].job_state == 0

            rollback = cluster.run("upgrade", "--rollback")
            assert rollback.returncode == 0, rollback.stderr
            assert (running_version(cluster), explain_missing_job(cluster)) == (
                INSTALLED_VERSION,
                "There is no job 999999.",
            )
            assert "generation" not in job_manager_state(cluster)
            cluster.wait_for_jobs({later})
            assert {row["name"]: row["pid"] for row in _named_processes(cluster)} == before
        finally:
            load.stop()
        assert load.failed == []
        assert len(load.acknowledged) > 20
        gate.touch()
        ended = cluster.wait_for_jobs(running)
        assert sorted(ended[job_id].exit_code >> 8 for job_id in running) == list(range(10))
        load.check()
        assert all(row["restarts"] == 0 for row in _named_processes(cluster))


@thorough_only
def test_http_server_follows_upgrade_and_stays_reachable(tmp_path):
    with Daemons(embedded_node=False) as cluster:
        fix = ("return JSONResponse(build_status())", "return JSONResponse({**build_status(), 'is': 'newer'})")
        newer = build_release(tmp_path / "newer", cluster, "9.0", {"flurm/web/app.py": (fix,)})

        def is_newer():
            assert cluster.evaluate("x = 2 * 21; x") == 42
            return cluster.fetch_json("/api/status").get("is") == "newer"

        assert not is_newer()
        assert cluster.run("upgrade", str(newer)).returncode == 0
        cluster.wait_until("the page is the newer one", is_newer)
        assert cluster.run("upgrade", "--rollback").returncode == 0
        cluster.wait_until("the page is the older one again", lambda: not is_newer())


@thorough_only
def test_incompatible_release_restarts_in_place_with_reason(tmp_path):
    with Daemons() as cluster:
        records = {
            "flurm/core/records/cluster.py": (
                ("closed: str | None = None", "closed: str | None = None\n    more: int = 0"),
            )
        }
        newer = build_release(tmp_path / "newer", cluster, "9.0", records)
        assert cluster.run("upgrade", "nowhere").returncode == 1
        assert cluster.run("upgrade").returncode == 2
        assert "no release before" in cluster.run("upgrade", "--rollback").stderr
        dry_run = cluster.run("upgrade", "--dry-run", str(newer))
        for result in (dry_run, cluster.run("upgrade", str(newer))):
            assert result.returncode == 0, result.stderr
            assert (
                "restart in place, because" in result.stdout and "flurm.core.records.cluster.Cluster" in result.stdout
            )
        older = build_release(tmp_path / "older", cluster, "8.0")
        diff = cluster.run("release", "diff", str(older), str(newer))
        assert 'module = "flurm.core.records.cluster"' in diff.stdout
        assert cluster.client.submit("true")


def _named_processes(cluster: Daemons) -> list[dict]:
    """Return the supervision tree rows of all named processes."""
    rows: list[dict] = []

    def walk(row: dict) -> None:
        if row["name"]:
            rows.append(row)
        for child in row["children"]:
            walk(child)

    for root in cluster.fetch_json("/api/tree"):
        walk(root)
    return rows
