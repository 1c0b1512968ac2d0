"""Tests of restoring one of three controllers while all three have events queued for flurmdbd."""

import contextlib
import shutil

import pytest

from flurm.controller.ha.membership import Membership
from tests.support.accounting.replicas import start_flurmdbd, unfinished_job_ids
from tests.support.controller.command_line import invoke_flurm
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.ports import free_ports
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


class RestoredCluster:
    """A three-controller cluster that was stopped, after which c1 was restored from a backup.

    Only `backed_up_job` is in the backup. flurmdbd has not received any of the jobs.
    """

    def __init__(self, cluster, port):
        self.cluster, self.port, path = cluster, port, cluster.controllers["c1"].config_path
        self.backed_up_job = self.submit("c1")
        assert invoke_flurm(f"backup create {cluster.directory}/backup", path).exit_code == 0
        self.lost_jobs = [self.submit("c1") for _ in range(30)]
        wait_until(lambda: len({cluster.applied_index(name) for name in cluster.controllers}) == 1)
        for controller in cluster.controllers.values():
            controller.stop()
        assert invoke_flurm(f"backup restore --force {cluster.directory}/backup", path).exit_code == 0
        self.start()

    def start(self):
        """Start c1 and wait until it is the active leader."""
        self.cluster.start_again("c1")
        wait_until(lambda: self.cluster.controllers["c1"].system.env.published.is_active_leader)

    def submit(self, name):
        """Submit a held job through the named controller and return its ID."""
        return self.cluster.client(name).submit("true", priority=0)

    def add(self, name):
        """Wipe a controller's state, except for accounting, and add it to the cluster again."""
        for subdir in ("raft", "snapshots", "blobs", "tls"):
            shutil.rmtree(self.cluster.directory / name / "state" / subdir, ignore_errors=True)
        self.cluster.make_new_member(name, self.cluster.hosts[name], members=["c1"]).start()
        Membership(self.cluster.controllers["c1"].system).add(name, self.cluster.raft_address(name))
        wait_until(lambda: self.cluster.controllers[name].listener.is_open)

    @contextlib.contextmanager
    def daemon(self):
        """Run flurmdbd for the duration of the block."""
        with start_flurmdbd(self.cluster.directory, self.port) as process:
            try:
                yield
            finally:
                process.kill()

    def assert_unfinished_jobs(self, *ids):
        """Wait until flurmdbd lists exactly these jobs as unfinished."""
        with contextlib.suppress(AssertionError):
            wait_until(lambda: unfinished_job_ids(self.port) == [*ids], 30)
        assert unfinished_job_ids(self.port) == [*ids]


@pytest.fixture
def restored(tmp_path):
    (port,) = free_ports(1)
    storage = {"Type": "accounting_storage/slurmdbd", "Host": "127.0.0.1", "Port": str(port)}
    settings = {f"slurm.AccountingStorage{key}": text for key, text in storage.items()}
    with ThreeControllers(
        tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100, **settings
    ) as cluster:
        yield RestoredCluster(cluster, port)


@thorough_only
def test_readded_controller_sends_no_events_from_its_old_log(restored):
    new = restored.submit("c1")
    with restored.daemon():
        restored.assert_unfinished_jobs(restored.backed_up_job, new)
        restored.add("c2")
        restored.add("c3")
        Membership(restored.cluster.controllers["c2"].system).take_over()
        wait_until(lambda: restored.cluster.controllers["c2"].system.env.published.is_active_leader)
        restored.assert_unfinished_jobs(restored.backed_up_job, new, restored.submit("c2"))


@thorough_only
@pytest.mark.parametrize(
    "damage",
    [
        lambda whole: whole[: len(whole) // 2],
        lambda whole: whole[:-100] + bytes(100),
    ],
    ids=["cut", "zeros"],
)
def test_dbd_learns_of_restore_despite_corrupt_restore_file(restored, damage):
    file = restored.cluster.directory / "c1/state/accounting/restore"
    wait_until(file.exists)
    new = restored.submit("c1")
    restored.cluster.controllers["c1"].stop()
    file.write_bytes(damage(file.read_bytes()))
    restored.start()
    with restored.daemon():
        restored.assert_unfinished_jobs(restored.backed_up_job, new, restored.submit("c1"))
