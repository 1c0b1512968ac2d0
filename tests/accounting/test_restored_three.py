"""One of three controllers comes out of a backup, while all three have reports that their daemon has not taken."""

import contextlib
import shutil

import pytest

from actors.net.members import Members
from tests.accounting.replicas import daemon, jobs_at
from tests.application.controllers import until
from tests.application.test_newcomer import flurm
from tests.application.three import Three
from tests.ports import free_ports
from tests.thorough import thorough_only


class Story:
    """`kept` is in the backup; the jobs since are not. The daemon has heard of none of them."""

    def __init__(self, three, port):
        self.three, self.port, path = three, port, three.controllers["c1"].config_path
        self.kept = self.submit("c1")
        assert flurm(f"backup create {three.place}/backup", path).exit_code == 0
        self.undone = [self.submit("c1") for _ in range(30)]
        until(lambda: len({three.applied(name) for name in three.controllers}) == 1)
        for each in three.controllers.values():
            each.stop()
        assert flurm(f"backup restore --force {three.place}/backup", path).exit_code == 0
        self.start()

    def start(self):
        self.three.start_again("c1")
        until(lambda: self.three.controllers["c1"].system.env.published.in_charge)

    def submit(self, name):
        return self.three.client(name).submit("true", priority=0)

    def add(self, name):
        for part in ("raft", "snapshots", "blobs", "tls"):
            shutil.rmtree(self.three.place / name / "state" / part, ignore_errors=True)
        self.three.newcomer(name, self.three.hosts[name], known=["c1"]).start()
        Members(self.three.controllers["c1"].system).add(name, self.three.raft_address(name))
        until(lambda: self.three.controllers[name].listener.is_open)

    @contextlib.contextmanager
    def daemon(self):
        with daemon(self.three.place, self.port) as process:
            try:
                yield
            finally:
                process.kill()

    def unended_are(self, *ids):
        with contextlib.suppress(AssertionError):
            until(lambda: jobs_at(self.port) == [*ids], 30)
        assert jobs_at(self.port) == [*ids]


@pytest.fixture
def story(tmp_path):
    (port,) = free_ports(1)
    where = {"Type": "accounting_storage/slurmdbd", "Host": "127.0.0.1", "Port": str(port)}
    settings = {f"slurm.AccountingStorage{key}": text for key, text in where.items()}
    with Three(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100, **settings) as three:
        yield Story(three, port)


@thorough_only
def test_a_controller_that_is_added_again_reports_nothing_of_the_log_that_it_had(story):
    new = story.submit("c1")
    with story.daemon():
        story.unended_are(story.kept, new)
        story.add("c2")
        story.add("c3")
        Members(story.three.controllers["c2"].system).take_over()
        until(lambda: story.three.controllers["c2"].system.env.published.in_charge)
        story.unended_are(story.kept, new, story.submit("c2"))


@thorough_only
@pytest.mark.parametrize(
    "damage",
    [
        lambda whole: whole[: len(whole) // 2],
        lambda whole: whole[:-100] + bytes(100),
    ],
    ids=["cut", "zeros"],
)
def test_the_daemon_hears_of_a_restore_whose_file_is_damaged(story, damage):
    file = story.three.place / "c1/state/accounting/restore"
    until(file.exists)
    new = story.submit("c1")
    story.three.controllers["c1"].stop()
    file.write_bytes(damage(file.read_bytes()))
    story.start()
    with story.daemon():
        story.unended_are(story.kept, new, story.submit("c1"))
