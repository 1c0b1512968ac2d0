"""The submission that the real release 0.4.0 left in a job's directory is never delivered, and moves out."""

import os
import subprocess
import sys

from protocol.job_directory import SUBMISSION_NAME
from tests.support.code_snapshots import write_tree
from tests.support.upgrade.releases import (
    CURRENT_SOURCE,
    RELEASE_0_4_0,
    MixedCluster,
    pythonpath_prefix,
    unpack_release,
)
from tests.thorough import thorough_only

SECRET = "s3cr3t-4711"


@thorough_only
def test_old_file_is_withheld_at_once_and_moves_out(tmp_path):
    old, jobs = unpack_release(tmp_path / "old", RELEASE_0_4_0), tmp_path / "jobs"
    project = write_tree(tmp_path / "project", {"train.sh": 'echo "$1 $LR $TOKEN" | tr -d 3'})
    with MixedCluster(old, old, job_directory=str(jobs), job_retention="0", min_job_age=1) as cluster:

        def run(source, line, **variables):
            command = [*pythonpath_prefix(source), sys.executable, "-m", "flurm.cli.main", *line.split()]
            environment = os.environ | variables | {"FLURM_CONF": str(cluster.config)}
            result = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
            return result.stdout + result.stderr

        run(old, "sweep --env TOKEN --env LR=0.1 --grid x=a,b sh train.sh {x}", TOKEN=SECRET)
        run(old, "wait 1")
        old_files = list(jobs.glob(f"job-*/{SUBMISSION_NAME}"))
        assert len(old_files) == 2 and SECRET in old_files[0].read_text()

        cluster.restart_all(CURRENT_SOURCE)
        cluster.wait_until("the job is purged", lambda: not cluster.client.jobs())
        for source in (SUBMISSION_NAME, ".*", "."):
            run(CURRENT_SOURCE, f"cp 1_1:{source} fetched/")
        assert (project / "fetched/train.sh").exists() and not list(project.rglob(SUBMISSION_NAME))
        assert run(CURRENT_SOURCE, "results 1 --csv").splitlines()[2].startswith("1_2,b,")

        cluster.wait_until("the old files are gone", lambda: not any(path.exists() for path in old_files))
        assert not [path for path in jobs.rglob("*") if path.is_file() and SECRET.encode() in path.read_bytes()]
        assert "took TOKEN from the shell" in run(CURRENT_SOURCE, "rerun 1_2")
        job = run(CURRENT_SOURCE, "rerun --parsable 1_2", TOKEN="new", LR="9").split()[0]
        assert run(CURRENT_SOURCE, f"logs --follow {job}") == "b 0.1 new\n"
