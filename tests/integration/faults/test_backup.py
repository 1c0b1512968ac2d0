"""Online backup of a running cluster and restore to another one, with real processes."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from protocol.constants import JobState
from tests.support.faults.daemons import BASE_STATE_MASK, Daemons
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def cluster():
    with Daemons() as cluster:
        cluster.wait_for_node()
        yield cluster


@thorough_only
def test_online_backup_restores_to_another_cluster(cluster, tmp_path):
    file, marker = tmp_path / "b.tar.gz", tmp_path / "ran"
    ended = cluster.client.submit("exit 3")
    cluster.wait_for_jobs({ended})
    held = cluster.client.submit(f"echo it ran > {marker}", priority=0)
    refused = cluster.run("backup", "create", str(tmp_path / "missing" / "b.tar.gz"))
    assert (refused.returncode, "No such file" in refused.stderr) == (1, True)
    summary = json.loads(cluster.run("backup", "create", "--json", str(file)).stdout)
    assert (summary["cluster"], summary["jobs"], summary["missing"]) == ("faults", 2, [])
    later_job = cluster.client.submit("true", priority=0)
    assert cluster.run("backup", "restore", "--force", str(file)).returncode == 1
    cluster.client.ping()
    with Daemons() as target:
        first_target_job = target.client.submit("true", priority=0)
        assert first_target_job == ended
        stop_controller(target)
        refused = target.run("backup", "restore", str(file))
        assert (refused.returncode, "--force" in refused.stderr) == (1, True)
        restored = target.run("backup", "restore", "--force", str(file))
        assert (restored.returncode, "2 jobs" in restored.stdout) == (0, True), restored.stderr
        target.start()
        target.wait_for_node()
        assert target.client.jobs().keys() == {ended, held}
        assert target.client.submit("true", priority=0) == later_job
        assert target.run("scontrol", "release", str(held)).returncode == 0
        job = target.wait_for_jobs({held})[held]
        assert job.job_state & BASE_STATE_MASK == JobState.COMPLETE
        assert marker.read_text() == "it ran\n"


@thorough_only
def test_restore_with_hold_reruns_finished_job_only_after_release(tmp_path):
    file, runs, gate = tmp_path / "b.tar.gz", tmp_path / "runs", tmp_path / "go"
    with Daemons() as cluster:
        cluster.wait_for_node()
        job = cluster.client.submit(f"echo run >> {runs}; until [ -e {gate} ]; do sleep 0.1; done")
        cluster.wait_until("its first run", runs.exists)
        assert cluster.run("backup", "create", str(file)).returncode == 0
        gate.touch()
        cluster.wait_for_jobs({job})
        stop_controller(cluster)
        assert cluster.run("backup", "restore", "--force", "--hold", str(file)).returncode == 0
        cluster.start()
        cluster.wait_until("its hold", lambda: cluster.run("squeue", "-ho", "%T %r").stdout == "PENDING JobHeldUser\n")
        assert runs.read_text() == "run\n"
        assert cluster.run("scontrol", "release", str(job)).returncode == 0
        cluster.wait_for_jobs({job})
        assert runs.read_text() == "run\nrun\n"


@thorough_only
def test_documented_script_creates_backup(cluster, tmp_path):
    page = (Path(__file__).parents[3] / "docs/administration/backup-and-restore.md").read_text()
    script = page.split("```bash\n#!/bin/bash\n", 1)[1].split("```", 1)[0]
    flurm = tmp_path / "flurm"
    flurm.write_text(f'#!/bin/sh\nFLURM_CONF={cluster.config} exec {sys.executable} -m flurm.cli.main "$@"\n')
    flurm.chmod(0o755)
    local_script = script.replace("/backup/flurm", str(tmp_path / "kept")).replace("/opt/flurm/bin/flurm", str(flurm))
    result = subprocess.run(["bash", "-euc", local_script], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr
    (archive,) = (tmp_path / "kept").glob("flurm-*.tar.gz")
    assert cluster.run("backup", "check", str(archive)).returncode == 0


def stop_controller(cluster: Daemons) -> None:
    """Stop the controller with SIGTERM, leaving its node daemon running."""
    assert cluster.controller is not None
    cluster.controller.terminate()
    cluster.controller.wait(30)
