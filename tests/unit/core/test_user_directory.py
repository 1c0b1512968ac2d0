"""The user directory gives each name one cluster uid for good, and knows where each user has an account."""

import pytest

from flurm.core import commands as c
from flurm.core.logins import is_login_revoked
from flurm.core.records import encoding
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.personal_credentials import PersonalCredential
from flurm.core.records.users import UserDirectory
from flurm.core.users.rules import FIRST_SPARE_ID, MAX_HOSTS
from flurm.sched.diagnostics.pending_reason import explain_pending
from tests.support.core.directory import account, cluster_uids, report
from tests.support.core.world import ALICE, BOB, ROOT, World, rejection_code


@pytest.fixture
def world():
    world = World()
    report(world, "ctl", role="controller", alice=ALICE, bob=BOB)
    return world


def user(world, name):
    return world.cluster.directory.users[name]


def test_name_keeps_its_uid_whatever_other_hosts_report(world):
    report(world, "n1", alice=BOB, bob=ALICE, carol=1003)
    assert cluster_uids(world) == {"alice": ALICE, "bob": BOB, "carol": 1003}


def test_uid_of_a_deleted_user_is_never_given_to_another_name(world):
    report(world, "ctl", role="controller", alice=ALICE, erin=BOB)
    assert cluster_uids(world) == {"alice": ALICE, "bob": BOB, "erin": FIRST_SPARE_ID}


def test_owner_of_earlier_jobs_keeps_their_uid_whichever_host_reports_first():
    world = World()
    world.submit(user=ALICE, user_name="alice")
    report(world, "ctl", role="controller", admin=ALICE, alice=BOB)
    assert cluster_uids(world) == {"admin": FIRST_SPARE_ID, "alice": ALICE}


@pytest.mark.parametrize(
    ("name", "uid"), [("toor", 0), ("sshd", 999), ("nobody", 65534), ("root", 1005), ("slurm", 1005), ("1001", 1005)]
)
def test_root_and_system_accounts_are_no_users(world, name, uid):
    report(world, "n1", account(name, uid))
    assert name not in cluster_uids(world) and not world.cluster.directory.accounts_on("n1")


def test_no_user_gets_the_uid_of_slurm_user():
    world = World(settings=Settings(slurm_user_id=ALICE))
    report(world, "n1", alice=ALICE)
    assert ALICE not in cluster_uids(world).values()


def test_hosts_with_equal_accounts_share_one_table_that_survives_encoding(world):
    report(world, "n1", alice=ALICE)
    report(world, "n1", alice=ALICE, bob=BOB)
    directory = world.cluster.directory
    assert len(directory.tables) == 1
    assert encoding.make_decoder(UserDirectory).decode(encoding.make_encoder().encode(directory)) == directory


def test_job_keeps_off_a_node_without_the_account(world):
    report(world, "n1", bob=BOB)
    report(world, "n2", alice=BOB)
    assert world.job(world.start(user=ALICE)).node_names == ("n2",)


def test_job_that_needs_a_node_without_the_account_says_so_and_starts_once_it_exists(world):
    report(world, "n1", bob=BOB)
    job_id = world.submit(user=ALICE, min_nodes=2, min_cpus=2)
    other = world.submit(user=BOB)
    assert world.schedule() == [other]
    assert "cannot start: alice has no account on n1" in explain_pending(world.cluster, world.job(job_id), {}, 1000)
    report(world, "n1", alice=ALICE)
    assert world.schedule() == [job_id]


def test_node_that_cannot_translate_gets_only_users_with_one_uid(world):
    report(world, "login/l1", role="login", alice=1500, bob=BOB)
    alice_job, bob_job = world.submit(user=ALICE), world.submit(user=BOB)
    assert world.schedule() == [bob_job]
    assert "cannot translate" in explain_pending(world.cluster, world.job(alice_job), {}, 1000)


@pytest.mark.parametrize(("host", "role", "expected"), [("ctl", "controller", ("ctl",)), ("n1", "node", ())])
def test_deletion_on_a_controller_suspends_logins_until_the_account_is_back(world, host, role, expected):
    report(world, "n1", alice=ALICE)
    report(world, host, role=role)
    assert user(world, "alice").deleted_on == expected
    report(world, host, role=role, alice=ALICE)
    assert user(world, "alice").deleted_on == ()


def test_added_user_gets_a_uid_that_is_free_on_all_hosts(world):
    report(world, "n1", account("alice", 1200, ("vision", 1300)))
    world.do(c.AddUser(ROOT, "carol", now_s=1000))
    assert user(world, "carol").uid == 1301


@pytest.mark.parametrize("command", [c.AddUser(ALICE, "eve", now_s=1), c.RemoveUser(ALICE, "bob", now_s=1)])
def test_ordinary_user_cannot_add_or_remove_users(world, command):
    before = world.cluster.directory
    assert rejection_code(world.do(command)) is Refusal.ACCESS_DENIED and world.cluster.directory is before


def test_removal_ends_the_jobs_and_logins_of_that_user_only(world):
    running, others = world.start(user=ALICE), world.start(user=BOB)
    array = world.submit(user=ALICE, array="1-5", hold=True)
    for name, uid in (("alice", ALICE), ("bob", BOB)):
        world.do(c.IssueLoginCode(uid, name, PersonalCredential(uid, name, 0, 9999, is_code=True), now_s=1000))
    world.do(c.RemoveUser(ROOT, "alice", now_s=1000))
    assert [world.state(job) for job in (running, array, others)] == [JobState.CANCELLED] * 2 + [JobState.RUNNING]
    assert list(world.cluster.personal_credentials) == ["bob"]
    assert [is_login_revoked(world.cluster, uid, 999, 9999) for uid in (ALICE, BOB)] == [True, False]


def test_removed_user_who_is_added_again_has_the_same_uid_but_not_the_old_keys(world):
    world.do(c.AddUser(ROOT, "alice", ("old",), now_s=1000))
    world.do(c.RemoveUser(ROOT, "alice", now_s=1000))
    world.do(c.AddUser(ROOT, "alice", ("new",), now_s=1000))
    alice = user(world, "alice")
    assert (alice.uid, alice.is_removed, alice.ssh_keys, alice.revision) == (ALICE, False, ("new",), 3)


def test_full_directory_takes_reports_only_from_known_hosts(world):
    directory = world.cluster.directory
    hosts = directory.hosts.update({f"h{number}": directory.hosts["ctl"] for number in range(1, MAX_HOSTS)})
    world.cluster = world.cluster.with_(directory=directory.with_(hosts=hosts))
    assert rejection_code(report(world, "new", alice=ALICE)) is Refusal.UNSPECIFIED
    report(world, "h1", carol=1003)
    assert "carol" in cluster_uids(world)
