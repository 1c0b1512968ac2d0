"""Real controllers whose log has lost its end or was rolled back."""

import contextlib
import os
import shutil

import pytest
from click.testing import CliRunner

from flurm.cli.admin.storage import command
from flurm.cli.cluster.startup_advice import describe_wait
from flurm.controller.ha.membership import Membership
from flurm.storage import read_only
from flurm.storage.accept_loss import SKIPPED_JOB_IDS, open_after_power_failure
from flurm.storage.state import load_latest_state
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.faults.daemons import Daemons
from tests.support.storage.builders import flip_byte
from tests.support.storage.log_tail import end_log_with
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

TIMING = {"raft_election_timeout": [500, 1000], "raft_heartbeat_interval": 100}
SUBDIRS = ("raft", "snapshots", "blobs")

pytestmark = pytest.mark.timeout(180)


def state_dir(three, name):
    return three.directory / name / "state"


def published(three, name):
    return three.controllers[name].system.env.published


def lose_power(three, name):
    """Stop a controller without the snapshot of a clean shutdown."""
    three.controllers[name].stop()
    for path in read_only.snapshot_paths(state_dir(three, name)):
        path.unlink()


def accept_loss(three, name):
    return CliRunner().invoke(command, ["accept-loss", "--config", str(three.controllers[name].config_path)])


def test_acknowledged_job_survives_a_flipped_bit(tmp_path):
    with ThreeControllers(tmp_path, **TIMING) as three:
        three.controllers["c3"].stop()
        job_id = three.client("c1").submit("true", priority=0, name="acknowledged")
        for name in ("c2", "c1"):
            lose_power(three, name)
        flip_byte(*end_log_with(state_dir(three, "c2"), b"acknowledged"))
        three.start_again("c2")
        three.start_again("c3")
        wait_until(lambda: "no reply from c1" in published(three, "c2").consensus.not_voting)
        status = {"waits_for": "a majority", "not_voting": published(three, "c2").consensus.not_voting}
        assert "is damaged" in describe_wait(status, three.controllers["c2"].config)
        three.start_again("c1")
        wait_until(lambda: all(published(three, name).health.get("ready") for name in NAMES))
        wait_until(lambda: all(job_id in published(three, name).cluster.jobs for name in NAMES))


@thorough_only
def test_controller_keeps_jobs_that_a_rolled_back_peer_forgot_until_the_operator_chooses(tmp_path):
    with ThreeControllers(tmp_path, **TIMING) as three:
        for name in ("c3", "c2"):
            three.controllers[name].stop()
        for subdir in SUBDIRS:
            shutil.copytree(state_dir(three, "c2") / subdir, tmp_path / "copy" / subdir)
        three.start_again("c2")
        wait_until(lambda: all(published(three, name).health.get("ready") for name in ("c1", "c2")))
        job_ids = [three.client("c1").submit("true", priority=0) for _ in range(3)]
        for name in ("c1", "c2"):
            last_term = three.term(name)
            three.controllers[name].stop()
        for subdir in SUBDIRS:
            shutil.rmtree(state_dir(three, "c2") / subdir)
            shutil.copytree(tmp_path / "copy" / subdir, state_dir(three, "c2") / subdir)
        for name in ("c2", "c3"):
            three.start_again(name)
        # With a higher term than the others, c1 would win an election and restore the jobs.
        while wait_until(lambda: three.leader("c2")) and three.term("c2") <= last_term:
            Membership(three.controllers["c2"].system).transfer()
        three.start_again("c1")
        wait_until(lambda: "keeps its state" in published(three, "c1").health.get("not_voting", ""))
        assert published(three, "c1").health["status"] == "unhealthy"

        three.controllers["c1"].stop()
        refused = accept_loss(three, "c1")
        assert (refused.exit_code, "other controllers are running: c2, c3" in refused.output) == (1, True)
        for name in ("c2", "c3"):
            three.controllers[name].stop()
            for subdir in SUBDIRS:
                shutil.rmtree(state_dir(three, name) / subdir)
        assert (accepted := accept_loss(three, "c1")).exit_code == 0, accepted.output
        for name in NAMES:
            three.start_again(name)
        for name in ("c2", "c3"):
            Membership(three.controllers["c1"].system).add(name, three.raft_address(name))
        job_ids.append(three.client("c1").submit("true", priority=0))
        wait_until(lambda: all(sorted(published(three, name).cluster.jobs) == job_ids for name in NAMES))


@thorough_only
def test_single_controller_waits_for_the_command_and_reuses_no_job_id():
    with Daemons() as cluster:
        kept, lost = (cluster.client.submit("true", priority=0, name=name) for name in ("kept", "acknowledged"))
        assert "is in use" in cluster.run("storage", "accept-loss").stderr
        cluster.kill_controller()
        path, at = end_log_with(cluster.state_dir, b"acknowledged")
        flip_byte(path, at)
        damaged = path.read_bytes()
        refused = cluster.run("foreground", timeout_s=60)
        assert (refused.returncode, "flurm storage accept-loss" in refused.stdout + refused.stderr) == (1, True)
        assert (accepted := cluster.run("storage", "accept-loss")).returncode == 0, accepted.stderr
        cluster.start()
        new = cluster.client.submit("true")
        assert (sorted(cluster.client.jobs()), new) == ([kept, new], lost + SKIPPED_JOB_IDS)
        assert [file.read_bytes() for file in cluster.state_dir.glob("replaced-*/raft/log-*")] == [damaged]
        assert cluster.run("storage", "check", "--running").returncode == 0


@thorough_only
def test_single_controller_accepts_by_itself_what_its_disk_lost_in_a_power_failure():
    with Daemons() as cluster:
        kept, lost = (cluster.client.submit("true", priority=0, name=name) for name in ("kept", "acknowledged"))
        cluster.kill_controller()
        os.truncate(*end_log_with(cluster.state_dir, b"acknowledged"))
        with contextlib.closing(open_after_power_failure(cluster.state_dir, "cluster", None)) as store:
            state = load_latest_state(store).cluster
            assert (list(state.jobs), state.next_job_id) == ([kept], lost + SKIPPED_JOB_IDS)
            assert "are lost" in store.repairs.last_finished
