"""Which nodes a job without a snapshot may use, as the leader decides at submission and while the job waits."""

import errno
import threading

import pytest

from actors.nodes.directory_checker import RECHECK_S
from flurm.bridge.jobs.work_directories import note_for_resubmission
from flurm.config.records import Config, SlurmdConfig
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Rejected
from flurm.core.records.enums import SleepState
from flurm.core.records.node_health import QuarantineSettings
from flurm.core.records.power import PowerSaving
from flurm.core.records.tables import put_node
from flurm.core.records.users import UserDirectory
from flurm.sched.cache.equivalence_keys import get_key_cache
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.slurm import name_service
from protocol.errno import Errno
from protocol.extensions import Sighting
from protocol.work_directories import ANYWHERE, REFUSAL_TEXT, with_note
from tests.support.core.world import EMPTY_CLUSTER
from tests.support.data_sets import LAB
from tests.support.work_directories import DirectoryWorld, local, mounted

OLD_DAEMON = Errno.ESLURM_USER_ID_MISSING
BOTH_CPUS = {"min_cpus": 2, "cpus_per_task": 2}


@pytest.fixture
def world():
    """n1 has the directory on its disk, n2 has another at the same path, and n3 mounts that of n1."""
    world = DirectoryWorld()
    world.answers = {"n1": local("a1"), "n2": local("a2", inode=9), "n3": mounted("a3")}
    return world


def why(world, job_id):
    return explain_pending(world.cluster, world.job(job_id), {}, world.now_s)


def test_job_that_fits_on_the_submitting_node_starts_without_a_question(world):
    job_id = world.sbatch("n2")
    assert world.schedule() == [job_id]
    world.tick()
    assert (world.job(job_id).node_names, world.asked) == (("n2",), [])


def test_slurms_sbatch_names_no_host_so_its_address_tells_the_node(world, monkeypatch):
    monkeypatch.setattr(name_service, "display_host_name", {"192.0.2.2": "n2.example.org"}.get)
    assert world.holders(world.sbatch(None, address="192.0.2.2")) == ["n2"]


@pytest.mark.parametrize(("address", "own"), [("127.0.0.1", "n2"), ("::ffff:127.0.0.1", "n2"), ("192.0.2.3", "n3")])
def test_slurms_sbatch_finds_its_node_in_a_joined_cluster(world, monkeypatch, address, own):
    monkeypatch.setattr(name_service, "display_host_name", lambda address: address)
    world.env.config = Config(embedded_node=True, slurmd=SlurmdConfig(node_name="n2"))
    n3 = world.cluster.nodes["n3"].with_(address="192.0.2.3")
    world.cluster = put_node(world.cluster, n3).with_(directory=UserDirectory())
    assert world.job(world.sbatch(None, address=address)).spec.directory_nodes.own == (own,)


def test_array_is_checked_once_and_spreads_only_to_the_same_directory(world):
    world.sbatch(array_inx="1-50", **BOTH_CPUS)
    for _ in range(3):
        world.schedule()
        world.tick()
    assert {job.node_names for job in world.cluster.active_jobs()} == {("n1",), ("n3",)}
    assert sorted(world.asked) == ["n1", "n2", "n3"]


def test_jobs_from_many_directories_are_scheduled_as_one_group(world):
    ids = [world.sbatch(view=local("a1", inode), work_dir=f"/p{inode}") for inode in range(5)]
    assert len({get_key_cache(9)[world.job(job_id).spec].group for job_id in ids}) == 1


def test_job_from_another_machine_is_not_held_up_by_an_equal_one(world):
    ids = [world.sbatch(host, **BOTH_CPUS) for host in ("n1", "n1", "n2")]
    assert world.schedule() == [ids[0], ids[2]]


def test_nodes_keep_their_order(world):
    job_id = world.sbatch("n3", min_nodes=2)
    world.schedule()
    assert world.job(job_id).node_names == ("n1", "n3")


def test_job_with_a_range_of_nodes_gets_all_that_have_the_directory(world):
    job_id = world.sbatch(min_nodes=1, max_nodes=3)
    world.schedule()
    assert world.job(job_id).node_names == ("n1", "n3")


@pytest.mark.parametrize("fields", [{"min_nodes": 3}, {"req_nodes": "n2"}, {"exc_nodes": "n1,n3"}])
def test_job_that_the_nodes_with_its_directory_cannot_run_is_refused(world, fields):
    assert world.sbatch(**fields).text.startswith(f"{REFUSAL_TEXT} (/p), and it does not fit on n[1,3] as requested.")


def test_job_that_no_node_could_run_is_not_blamed_on_its_directory(world):
    assert not isinstance(world.sbatch(min_nodes=9), Rejected) and not world.asked


def test_earlier_result_serves_further_jobs_but_refuses_none(world):
    earlier_threads = set(threading.enumerate())
    world.sbatch(req_nodes="n3")
    for thread in set(threading.enumerate()) - earlier_threads:  # The submission has not waited for n2's answer.
        thread.join(10)
    world.asked.clear()
    assert (world.holders(world.sbatch(req_nodes="n3")), world.asked) == (["n1", "n3"], [])
    world.answers["n2"] = mounted("a2")
    assert "n2" in world.holders(world.sbatch(req_nodes="n2"))


def test_mount_that_comes_or_goes_is_noticed(world):
    job_id = world.sbatch(priority=0)
    world.tick()
    world.answers |= {"n2": mounted("a2"), "n3": local("a3")}
    world.tick(int(RECHECK_S))
    assert world.holders(job_id) == ["n1", "n2"]


def test_node_keeps_a_shared_directory_that_its_user_has_cloned_again(world):
    job_id = world.sbatch("login", mounted("b1"), req_nodes="n3", priority=0)
    world.answers["n3"] = mounted("a3", inode=8)
    world.tick()
    assert "n3" in world.holders(job_id)


@pytest.mark.parametrize(("host", "expected"), [("n1", ["n1", "n3"]), ("n3", ["n3"])])
def test_image_of_the_file_servers_disk_does_not_count(world, host, expected):
    world.answers["n2"] = local("a2")
    job_id = world.sbatch(host, priority=0)
    world.tick()
    assert world.holders(job_id) == expected


def test_silent_node_keeps_its_status(world):
    job_id = world.sbatch(req_nodes="n3", priority=0)
    world.answers |= {"n2": errno.ETIMEDOUT, "n3": errno.ETIMEDOUT}
    world.tick()
    assert world.holders(job_id) == ["n1", "n3"]


@pytest.mark.parametrize(("view", "expected"), [(local("a3"), ["n1"]), (mounted("a3"), ["n1", "n3"])])
def test_restarted_node_is_not_used_until_it_has_been_checked_again(world, view, expected):
    job_id = world.sbatch(req_nodes="n3", priority=0)
    world.tick()
    world.register("n3")
    assert world.holders(job_id) == ["n1"]
    world.answers["n3"] = view
    world.tick()
    assert world.holders(job_id) == expected


def test_job_waits_for_a_node_that_is_off_and_why_says_so(world):
    world.do(c.UpdateNode(0, "n3", "down", "off", now_s=world.now_s))
    job_id = world.sbatch(req_nodes="n3")
    assert world.warnings == ("warning: the job waits until n3 can be asked for its working directory",)
    world.schedule()
    assert "is only on n1 (n3 will be checked when back in service); with `flurm submit --sync`" in why(world, job_id)


@pytest.mark.parametrize(("host", "view", "is_refused"), [("n1", local("a1"), True), ("n3", mounted("a3"), False)])
def test_client_that_can_take_a_snapshot_waits_only_if_the_directory_is_mounted(world, host, view, is_refused):
    world.answers["n2"] = errno.ETIMEDOUT
    assert isinstance(world.sbatch(host, view, can_snapshot=True, req_nodes="n2"), Rejected) == is_refused


def test_job_that_needs_an_old_daemon_is_refused_with_the_remedy(world):
    world.answers["n2"] = OLD_DAEMON
    assert "n2 cannot check it, because of slurmd" in world.sbatch(req_nodes="n2").text
    assert world.holders(world.sbatch(req_nodes="n2", submit_line="sbatch --chdir /p job.sh")) is None


def test_job_waits_for_a_node_that_is_off_instead_of_using_an_old_daemon(world):
    world.answers["n2"] = OLD_DAEMON
    world.do(c.UpdateNode(0, "n3", "down", "off", now_s=world.now_s))
    job_id = world.sbatch(exc_nodes="n1")
    world.tick()
    assert (world.schedule(), world.holders(job_id)) == ([], ["n1"])


def test_cluster_with_only_slurmd_runs_jobs_from_a_login_host(world):
    for name in world.answers:
        world.register(name, is_flurm=False)
        world.answers[name] = OLD_DAEMON
    job_id = world.sbatch("login", min_nodes=2)
    assert world.schedule() == [job_id]


@pytest.fixture
def stopped():
    """Power saving has stopped all nodes. Only n2 and n3 mount the directory of the login host."""
    world = DirectoryWorld(LAB.with_(power=PowerSaving("resume", "suspend", suspend_timeout_s=1)))
    world.answers = {"n1": local("a1", inode=9), "n2": mounted("a2"), "n3": mounted("a3")}
    world.do(c.UpdateNode(0, "n[1-3]", "power_down", now_s=world.now_s))
    for _ in range(2):
        advance_power_saving(world)
    return world


def advance_power_saving(world):
    world.now_s += 5
    world.do(c.PowerSaveTick(now_s=world.now_s))
    for run_id in [*world.cluster.programs]:
        world.do(c.ProgramDone(run_id, now_s=world.now_s))


def boot_requested_nodes(world):
    """Let the checker and the scheduler work, boot the nodes that they ask for, and return their names."""
    for _ in range(2):
        world.schedule()
        world.tick(int(RECHECK_S))
    advance_power_saving(world)
    names = sorted(name for name, node in world.cluster.nodes.items() if node.sleep is SleepState.WAKING)
    for name in names:
        world.register(name)
    return names


def test_stopped_nodes_are_powered_up_and_checked_until_one_has_the_directory(stopped):
    job_id = stopped.sbatch("login", mounted("b1"))
    assert [boot_requested_nodes(stopped) for _ in range(3)] == [["n1"], ["n2"], []]
    assert stopped.job(job_id).node_names == ("n2",)


def test_array_powers_up_further_nodes(stopped):
    stopped.sbatch("login", mounted("b1"), array_inx="1-5", exc_nodes="n1", **BOTH_CPUS)
    assert [boot_requested_nodes(stopped) for _ in range(3)] == [["n2"], ["n3"], []]
    assert {job.node_names for job in stopped.cluster.active_jobs()} == {("n2",), ("n3",)}


def test_held_job_powers_up_no_node(stopped):
    stopped.sbatch("login", mounted("b1"), priority=0)
    assert boot_requested_nodes(stopped) == []


def test_slurm_command_on_a_login_host_trusts_a_network_file_system_but_no_single_disk(world):
    job_id = world.sbatch("login", priority=0)
    world.tick()
    assert world.holders(job_id) == ["n1", "n3"]
    world.answers["n3"] = local("a3")
    assert "no node has it" in world.sbatch("login", work_dir="/q").text


def test_slurm_command_on_a_login_host_trusts_a_volume_that_several_nodes_have(world):
    world.answers = {"n1": local("a1"), "n2": local("a2"), "n3": local("a1")}
    assert world.holders(world.sbatch("login", req_nodes="n3")) == ["n1", "n3"]
    assert "it does not fit on n[1,3]" in world.sbatch("login", req_nodes="n2").text


def test_job_on_a_volume_waits_for_the_second_node_that_has_it(world):
    world.answers = {"n1": local("a1"), "n2": local("a2"), "n3": errno.ETIMEDOUT}
    job_id = world.sbatch("login")
    assert world.schedule() == []
    world.answers["n3"] = local("a1")
    world.tick(RECHECK_S)
    assert world.schedule() == [job_id]


def test_nothing_is_concluded_while_the_submitting_node_is_silent(world):
    world.answers |= {"n1": errno.ETIMEDOUT}
    assert world.holders(world.sbatch(req_nodes="n3")) == ["n1"] and world.warnings


@pytest.mark.parametrize(
    "fields",
    [
        {"environment": ["SLURM_SUBMIT_DIR=/q"]},
        {"submit_line": "sbatch --chdir=/p job.sh"},
        {"submit_line": "sbatch -D . job.sh"},
        {"script": "#!/bin/sh\n#SBATCH --chdir /p/\n"},
        {"spank_job_env": with_note([], ANYWHERE)},
        {"is_from_outside": True},
    ],
)
def test_job_with_a_chosen_directory_runs_anywhere(world, fields):
    assert world.holders(world.sbatch(**fields)) is None


@pytest.mark.parametrize(
    "fields",
    [
        {"submit_line": "sbatch job.sh --chdir /p", "argv": ["/p/job.sh", "--chdir", "/p"]},
        {"submit_line": "sbatch --wrap cc -D . a.c"},
        {"script": "#!/bin/sh\nsrun --chdir /p true\n"},
        {"spank_job_env": ["FLURM_WORK_DIR=damaged"]},
    ],
)
def test_option_of_the_jobs_own_command_chooses_nothing(world, fields):
    assert world.holders(world.sbatch(environment=["SLURM_SUBMIT_DIR=/p"], **fields)) == ["n1"]


def test_job_from_the_home_directory_is_released_once_its_node_finds_no_named_file(world):
    world.answers["n1"] = Sighting(local("a1").encode(), is_needed=False)
    job_id = world.sbatch(argv=["job.sh", "fast"], priority=0)
    world.tick()
    assert (world.holders(job_id), world.job(job_id).script.origin) == (None, None)


def test_new_work_dir_is_the_users_choice(world):
    world.update(job_id := world.sbatch(), work_dir="/q")
    assert world.holders(job_id) is None


def test_resubmission_through_the_web_keeps_the_directory(world):
    note = note_for_resubmission(world.job(world.sbatch("n2", local("a2"))))
    assert world.holders(world.sbatch("n1", is_from_outside=True, spank_job_env=with_note([], note))) == ["n2"]


def test_new_leader_continues_from_a_snapshot(world):
    job_id = world.sbatch(view=local("a1"), priority=0)
    world.cluster = snapshot.load(snapshot.dump(world.cluster))
    world.restart_checker()
    world.tick()
    assert world.holders(job_id) == ["n1", "n3"]


def test_why_mentions_only_nodes_that_the_job_could_use_now(world):
    _, waiting, _ = (world.sbatch(host, exc_nodes="n3", **BOTH_CPUS) for host in ("n1", "n1", "n2"))
    world.schedule()
    assert "--sync" not in why(world, waiting)
    world.end(waiting + 1)
    assert "is only on n1, so it cannot use n2, which `flurm submit --sync` would use now" in why(world, waiting)


def test_site_with_a_slurm_conf_places_jobs_as_slurm_does():
    world = DirectoryWorld(LAB.with_(has_lab_defaults=False))
    assert world.holders(world.sbatch(view=local("a1"), req_nodes="n2")) is None


@pytest.mark.old_machine_version
@pytest.mark.parametrize(("version", "code", "is_evidence"), [(9, 125, False), (9, 3, True), (8, 125, True)])
def test_missing_directory_is_no_evidence_against_a_node(version, code, is_evidence):
    settings = LAB.with_(quarantine=QuarantineSettings(2, 0.5, 60))
    world = DirectoryWorld(settings, begin=EMPTY_CLUSTER.with_(machine_version=version))
    for _ in range(3):
        world.end(world.start(required_nodes="n2"), code << 8)
    assert (bool(world.cluster.node_failures), bool(world.cluster.avoided_nodes)) == (is_evidence, is_evidence)
