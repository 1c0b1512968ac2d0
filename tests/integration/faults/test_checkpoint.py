"""Recovery from a corrupt log using only the automatic checkpoint, with real processes."""

from flurm.storage import backup
from tests.support.faults.daemons import Daemons, last_segment, used_bytes
from tests.thorough import thorough_only


@thorough_only
def test_checkpoint_restores_cluster_with_corrupt_log():
    with Daemons(checkpoint_interval=100, controller_name="ctl1") as cluster:
        file = cluster.state_dir / "checkpoint" / "ctl1.tar.gz"
        jobs = {cluster.client.submit("true", priority=0) for _ in range(3)}
        cluster.wait_until("it holds the jobs", lambda: file.exists() and backup.check(file).jobs == 3)
        cluster.kill_controller()
        segment = last_segment(cluster)
        with segment.open("r+b") as log:
            log.seek(used_bytes(segment) // 2)
            log.write(b"damage")
        restored = cluster.run("backup", "restore", "--force", str(file))
        assert restored.returncode == 0, restored.stderr
        file.unlink()
        file.mkdir()  # makes later checkpoints fail
        cluster.start()
        assert cluster.client.jobs().keys() == jobs

        failure = cluster.wait_until(
            "the failure is reported", lambda: cluster.fetch_json("/health").get("checkpoint_failure")
        )
        assert str(cluster.state_dir) not in failure, "the public health page must not reveal paths"
        assert "checkpoint writes are failing" in cluster.run("status").stdout
        assert cluster.metric("flurm_storage_checkpoint_failing") == 1
        jobs.add(cluster.client.submit("true", priority=0))
        assert cluster.client.jobs().keys() == jobs
        assert cluster.log.read_text().count("checkpoint failed") == 1
