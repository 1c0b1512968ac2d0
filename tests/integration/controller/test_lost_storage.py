"""Real controllers whose state directories are emptied."""

import shutil

from flurm.controller.ha.membership import Membership
from flurm.raft.records import Configuration
from flurm.storage import backup
from flurm.storage.clear import clear
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

TIMING = {"raft_election_timeout": [500, 1000], "raft_heartbeat_interval": 100}


def wipe(three, name):
    three.controllers[name].stop()
    for subdir in ("raft", "snapshots", "blobs"):
        shutil.rmtree(three.directory / name / "state" / subdir)


def health(three, name):
    return three.controllers[name].system.call("flurm_health_checker", "health", 10)


def wait_for_replicated_job(three, job_id, names=NAMES):
    wait_until(lambda: all(health(three, name)["status"] == "healthy" for name in names))
    wait_until(lambda: all(job_id in three.controllers[name].system.env.published.cluster.jobs for name in names))


def test_acknowledged_job_survives_a_wiped_controller(tmp_path):
    with ThreeControllers(tmp_path, **TIMING) as three:
        three.controllers["c3"].stop()
        job_id = three.client("c1").submit("true", priority=0)
        wipe(three, "c2")
        three.controllers["c1"].stop()
        three.start_again("c2")
        three.start_again("c3")
        wait_until(lambda: three.leader("c2") or "(no reply from c1)" in health(three, "c2").get("not_voting", ""))
        assert (three.leader("c2"), health(three, "c2")["status"]) == (None, "unhealthy")
        three.start_again("c1")
        wait_for_replicated_job(three, job_id)


@thorough_only
def test_backup_of_the_survivor_recovers_from_a_wiped_majority(tmp_path):
    with ThreeControllers(tmp_path, **TIMING) as three:
        job_id = three.client("c1").submit("true", priority=0)
        for name in ("c2", "c3"):
            wipe(three, name)
        wait_until(lambda: three.leader("c1") is None)
        for name in ("c2", "c3"):
            three.start_again(name)
        wait_until(
            lambda: all("restore a backup" in health(three, name).get("not_voting", "") for name in ("c2", "c3"))
        )
        three.controllers["c1"].stop()
        single_member = Configuration(("c1",), addresses={"c1": three.raft_address("c1")})
        backup.create_offline(tmp_path / "c1/state", tmp_path / "backup.tar.gz", "three")
        backup.restore(tmp_path / "backup.tar.gz", tmp_path / "c1/state", force=True, membership=single_member)
        three.start_again("c1")
        for name in ("c2", "c3"):
            Membership(three.controllers["c1"].system).add(name, three.raft_address(name))
        wait_for_replicated_job(three, job_id)


@thorough_only
def test_cleared_controller_leads_alone_and_then_bootstraps_with_an_empty_peer(tmp_path):
    three = ThreeControllers(tmp_path, **TIMING)
    path = three.controllers["c1"].config_path
    with_peers = path.read_text()
    try:
        path.write_text(with_peers.partition("controllers =")[0])
        three.start_again("c1")
        three.controllers["c1"].stop()
        clear(tmp_path / "c1/state")
        three.start_again("c1")
        wait_until(lambda: three.controllers["c1"].listener.is_open)
        job_id = three.client("c1").submit("true", priority=0)
        three.controllers["c1"].stop()
        path.write_text(with_peers)
        three.start_again("c1")
        three.start_again("c2")
        wait_for_replicated_job(three, job_id, ("c1", "c2"))
    finally:
        three.__exit__()
