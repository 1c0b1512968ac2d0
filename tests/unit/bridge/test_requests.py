"""Tests that recorded requests map to the right core commands and that forbidden ones are rejected."""

import errno

import msgspec
import pytest

from flurm.bridge import requests
from flurm.bridge.admin_requests import Reconfigure, SetLogLevel, Shutdown
from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.jobs.control import jobs_to_change
from flurm.bridge.replies import ResponseForm, errno_of_unavailable, rc_response
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Done, Rejected, Results, TargetResult
from flurm.core.jobs.arrays import format_job_id, sorted_records
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import NodeFlag, NodeState, PartitionState, Refusal
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.core.records.jobs import Dependency
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from protocol import messages as wire
from protocol.constants import BATCH_STEP, NICE_OFFSET, NO_VAL, JobStateFlag, KillFlag, MessageType
from protocol.flurm_extensions import BatchCompletionInfo
from tests.support.bridge.request_helpers import (
    ALICE,
    BOB,
    CONFIG,
    NOW_S,
    ROOT,
    SLURM,
    add_pending_job,
    dispatch,
    dispatch_request,
    make_recorded_cluster,
    make_request_context,
    recorded_message,
    releases_with_message,
)
from tests.support.core.world import World, spec_and_script


def to_command(message, record, uid=ALICE, **kwargs):
    """Dispatch a request and return its core command, after checking that the command is serializable."""
    call = dispatch(message, record, uid, **kwargs)
    assert isinstance(call, ManagerCall), call
    decoded = c.decode(c.encode(call.command))
    assert type(decoded) is type(call.command)
    return call.command


def recorded_command(step, message, release="22.05", uid=ALICE):
    """Return the core command for a recorded request."""
    return to_command(message, recorded_message(release, step, message), uid, release=release)


def for_recorded_releases(step, message):
    """Parametrize a test over the releases whose recording of `step` contains `message`."""
    return pytest.mark.parametrize("release", releases_with_message(step, message))


def test_unknown_request_type_returns_einval():
    assert (
        dispatch_request(MessageType.RESPONSE_SLURM_RC, None, make_request_context())
        == dispatch_request(12345, None, make_request_context())
        == rc_response(errno.EINVAL)
    )


@for_recorded_releases("scontrol-update-job", "REQUEST_UPDATE_JOB")
def test_update_changes_only_specified_fields(release):
    update = recorded_command("scontrol-update-job", "REQUEST_UPDATE_JOB", release)
    assert update.spec_changes == {"time_limit_min": 3, "name": "later2", "nice": 5, "comment": "hey"}
    assert (update.user_id, update.priority, update.array_limit) == (ALICE, None, None)


@pytest.mark.parametrize("release", releases_with_message("scontrol-hold", "REQUEST_UPDATE_JOB"))
@pytest.mark.parametrize(
    ("step", "priority", "kind"),
    [("scontrol-hold", 0, None), ("scontrol-uhold", 0, "user"), ("scontrol-release", UNLIMITED, None)],
)
def test_hold_and_release_map_to_priority_updates(release, step, priority, kind):
    update = recorded_command(step, "REQUEST_UPDATE_JOB", release)
    assert (update.priority, update.hold_kind, update.spec_changes) == (priority, kind, {})


@pytest.mark.parametrize(
    ("fields", "changes"),
    [
        ({"partition": "long,debug"}, {"partitions": ("long", "debug")}),
        ({"comment": ""}, {"comment": None}),
        ({"features": "f1"}, {"features": "f1"}),
        ({"min_nodes": 2, "max_nodes": 2}, {"min_nodes": 2, "max_nodes": 2}),
        ({"begin_time": NOW_S}, {"begin_s": NOW_S}),
        ({"requeue": 0}, {"requeue": False}),
        ({"nice": NICE_OFFSET - 5}, {"nice": -5}),
        ({"work_dir": "/srv"}, {"work_dir": "/srv"}),
        ({"std_out": "/x"}, {"std_out": "/x"}),
        ({"pn_min_memory": 7}, {"memory_per_node_mib": 7, "memory_per_cpu_mib": None}),
        ({"mail_user": "a@b"}, {"mail_user": "a@b"}),
    ],
)
def test_update_converts_fields_like_submission(fields, changes):
    record = wire.JobDescription(job_id_str="5", **fields)
    assert to_command("REQUEST_UPDATE_JOB", record).spec_changes == changes


def test_update_parses_dependencies():
    def parse_dependencies(text):
        return to_command("REQUEST_UPDATE_JOB", wire.JobDescription(job_id_str="5", dependency=text)).dependencies

    assert parse_dependencies("afterok:1:1") == (Dependency(kind="afterok", job_id=1),)
    assert (parse_dependencies(""), parse_dependencies(None)) == ((), None)
    invalid = wire.JobDescription(job_id_str="5", dependency="afterwards:1")
    assert dispatch("REQUEST_UPDATE_JOB", invalid) == Rejected(Refusal.DEPENDENCY)


def test_an_updated_job_is_changed():
    state, job_id = add_pending_job(make_recorded_cluster())
    record = wire.JobDescription(job_id_str=str(job_id), partition="long", time_limit=9, num_tasks=2, features="f1")
    outcome = apply(state, c.decode(c.encode(to_command("REQUEST_UPDATE_JOB", record, state=state))))
    assert outcome.reply == Done()
    spec = outcome.cluster.jobs[job_id].spec
    assert (spec.partitions, spec.time_limit_min, spec.num_tasks, spec.features) == (("long",), 9, 2, "f1")


def test_array_throttle_is_sent_as_array_spec_without_tasks():
    assert to_command("REQUEST_UPDATE_JOB", wire.JobDescription(job_id_str="5", array_inx="%3")).array_limit == 3


@pytest.mark.parametrize(
    "name", ["{}", "000000000000{}", "+{}", " {}", "{}_*", "{}_1", "{}_[0-1]", "{}_0-1", "{}_0001"]
)
def test_hooks_see_updated_job_for_any_job_id_spelling(name):
    state, job_id = add_pending_job(make_recorded_cluster(), array_inx="0-3")
    record = wire.JobDescription(job_id_str=name.format(job_id), comment="x")
    assert [job.id for job in jobs_to_change(record, make_request_context(state=state))] == [job_id]
    after = apply(state, to_command("REQUEST_UPDATE_JOB", record, state=state)).cluster
    assert any(job.script.comment == "x" for job in after.jobs.values())


def test_only_operators_write_the_administrators_comment():
    record = wire.JobDescription(job_id_str="5", admin_comment="x")
    assert dispatch("REQUEST_UPDATE_JOB", record) == Rejected(Refusal.ACCESS_DENIED)
    assert to_command("REQUEST_UPDATE_JOB", record, ROOT).spec_changes == {"admin_comment": "x"}


def test_a_request_without_a_job_is_refused():
    for message, record in (
        ("REQUEST_UPDATE_JOB", wire.JobDescription()),
        ("REQUEST_KILL_JOB", wire.KillStep(step_id=wire.StepId(job_id=NO_VAL))),
        ("REQUEST_JOB_REQUEUE", wire.RequeueJob(job_id=NO_VAL)),
        ("REQUEST_TOP_JOB", wire.TopJob()),
    ):
        assert dispatch(message, record) == Rejected(Refusal.INVALID_JOB_ID)


@for_recorded_releases("scancel-array-task", "REQUEST_KILL_JOB")
def test_scancel_kills_the_task_that_it_names(release):
    kill = recorded_command("scancel-array-task", "REQUEST_KILL_JOB", release)
    assert str(kill.target).endswith("_1")
    assert (kill.signal, kill.batch_only, kill.whole_job, kill.steps_only) == (9, False, False, False)


def test_scancel_sends_signals_to_steps_to_the_script_or_to_all():
    plain = recorded_command("scancel-signal", "REQUEST_KILL_JOB")
    batch = recorded_command("scancel-batch-signal", "REQUEST_KILL_JOB")
    full = to_command("REQUEST_KILL_JOB", wire.KillStep(sjob_id="3", signal=10, flags=8))
    assert (plain.signal, plain.batch_only, plain.whole_job) == (18, False, False)
    assert (batch.signal, batch.batch_only, batch.whole_job) == (18, True, False)
    assert (full.signal, full.batch_only, full.whole_job) == (10, False, True)


def cluster_with_running_job(uid=ALICE):
    state, job_id = add_pending_job(make_recorded_cluster())
    job = state.jobs[job_id]
    started = job.with_(state=job.state.RUNNING, spec=job.spec.with_(user_id=uid))
    return state.with_(jobs=state.jobs.set(job_id, started)), job_id


def make_kill_step(job_id, step_id, signal=9):
    return wire.KillStep(step_id=wire.StepId(job_id=job_id, step_id=step_id, step_het_comp=NO_VAL), signal=signal)


def test_batch_step_can_be_signalled_and_unknown_step_is_rejected():
    state, job_id = cluster_with_running_job()
    kill = to_command("REQUEST_CANCEL_JOB_STEP", make_kill_step(job_id, BATCH_STEP, 10), state=state)
    assert (kill.target, kill.signal, kill.batch_only) == (Target(job_id), 10, True)
    assert dispatch("REQUEST_CANCEL_JOB_STEP", make_kill_step(job_id, 0), state=state) == Rejected(
        Refusal.INVALID_JOB_ID
    )
    assert dispatch("REQUEST_CANCEL_JOB_STEP", make_kill_step(job_id, 0), BOB, state=state) == Rejected(
        Refusal.ACCESS_DENIED
    )
    assert dispatch("REQUEST_CANCEL_JOB_STEP", make_kill_step(99, 0), state=state) == Rejected(Refusal.INVALID_JOB_ID)


def target_job_names(kill, state):
    return [state.jobs[target.job_id].script.name for target in kill.targets]


@pytest.mark.parametrize(
    ("fields", "names"),
    [
        ({"job_name": "a"}, ["a"]),
        ({"partition": "long"}, ["b"]),
        ({"state": 1}, []),
        ({"state": 0}, ["a", "b", "c"]),
        ({"user_id": BOB, "job_name": "a"}, ["a"]),
        ({"user_name": str(ALICE)}, ["a", "b", "c"]),
        ({"user_name": str(BOB)}, []),
        ({"nodelist": "n1"}, []),
        *(
            ({"user_name": str(ALICE), unset: ""}, [])
            for unset in ("account", "job_name", "nodelist", "partition", "qos", "reservation", "wckey")
        ),
    ],
)
def test_kill_jobs_selects_jobs_by_filter(fields, names):
    state = make_recorded_cluster()
    for name, partition in (("a", None), ("b", "long"), ("c", "debug")):
        state, _ = add_pending_job(state, name=name, partition=partition)
    record = wire.KillJobs(**{"state": 12, "signal": 9, **fields})
    assert target_job_names(to_command("REQUEST_KILL_JOBS", record, state=state), state) == names


@pytest.mark.parametrize(
    ("fields", "remaining"),
    [
        ({"state": 0}, ["1_0", "1_1"]),
        ({"state": 1}, ["1_[2-9]"]),
        ({"nodelist": "n1"}, ["1_1", "1_[2-9]"]),
        ({"state": 0, "jobs_array": ["1"]}, ["1_0", "1_1"]),
        ({"state": 1, "jobs_array": ["1"]}, ["1_[2-9]"]),
        ({"state": 0, "jobs_array": ["1_[1-3]"]}, ["1_0", "1_1", "1_[4-9]"]),
    ],
)
def test_kill_jobs_filters_each_array_record_separately(fields, remaining):
    world = World(cpus=1)
    world.submit(array="0-9")
    world.schedule()
    world.do(
        to_command("REQUEST_KILL_JOBS", wire.KillJobs(**{"state": 12, "signal": 9, **fields}), state=world.cluster)
    )
    assert [format_job_id(job) for job in sorted_records(world.cluster, 1) if not job.state.is_finished] == remaining


@pytest.mark.parametrize(("name", "count"), [("r1", 1), ("r2", 1), ("r", 0), ("r1,r2", 0)])
def test_kill_jobs_matches_each_reservation_of_a_job(name, count):
    world = World()
    job = world.job(world.submit())
    state = world.cluster.with_(
        jobs=world.cluster.jobs.set(job.id, job.with_(spec=job.spec.with_(reservation="r1,r2")))
    )
    record = wire.KillJobs(state=12, signal=9, reservation=name)
    assert len(to_command("REQUEST_KILL_JOBS", record, state=state).targets) == count


@pytest.mark.parametrize("ids", [[], ["1"]])
@pytest.mark.parametrize(
    ("is_running", "name", "remaining"), [(True, "x", []), (True, "y", [1]), (False, "y", []), (False, "z", [1, 2])]
)
def test_kill_jobs_filters_each_hetjob_component(ids, is_running, name, remaining):
    world = World()
    first, second = (c.SubmitJob(now_s=world.now_s, **spec_and_script(user_id=ALICE, name=item)) for item in "xy")
    world.do(first.with_(other_components=(second,)))
    if is_running:
        world.schedule()
    record = wire.KillJobs(state=12, signal=9, job_name=name, jobs_array=ids)
    world.do(to_command("REQUEST_KILL_JOBS", record, state=world.cluster))
    assert [job for job in (1, 2) if not world.state(job).is_finished] == remaining


def test_verbose_kill_jobs_targets_each_array_record_and_unknown_job():
    world = World(cpus=1)
    world.submit(array="0-9")
    world.schedule()
    record = wire.KillJobs(state=12, signal=9, jobs_array=["1", "99"], flags=int(KillFlag.JOBS_VERBOSE))
    targets = to_command("REQUEST_KILL_JOBS", record, state=world.cluster).targets
    assert {(target.job_id, target.tasks) for target in targets} == {(1, 0b1), (1, 0b10), (1, 0x3FC), (99, None)}


def test_kill_jobs_with_only_user_id_is_rejected():
    record = wire.KillJobs(state=12, signal=9, user_id=BOB)
    assert dispatch("REQUEST_KILL_JOBS", record, ROOT) == Rejected(Refusal.NOTHING_TO_SIGNAL)


def test_an_empty_user_or_sibling_does_not_mean_all():
    state, job_id = add_pending_job(make_recorded_cluster())
    assert isinstance(
        dispatch("REQUEST_KILL_JOBS", wire.KillJobs(state=0, signal=9, user_name=""), state=state), Rejected
    )
    record = wire.KillStep(sjob_id=str(job_id), signal=9, sibling="")
    assert dispatch("REQUEST_KILL_JOB", record, state=state) == Rejected(Refusal.JOB_NOT_FEDERATED)


def test_root_can_update_job_as_another_user():
    state, job_id = add_pending_job(make_recorded_cluster())
    record = wire.JobDescription(job_id_str=str(job_id), user_id=BOB, comment="x")
    assert to_command("REQUEST_UPDATE_JOB", record, ROOT, state=state).user_id == BOB


def test_user_cannot_update_job_as_another_user():
    state, job_id = add_pending_job(make_recorded_cluster())
    record = wire.JobDescription(job_id_str=str(job_id), user_id=ROOT, comment="x")
    assert dispatch("REQUEST_UPDATE_JOB", record, BOB, state=state) == Rejected(Refusal.USER_ID_MISSING)


def test_kill_jobs_skips_other_users_jobs_and_rejects_explicit_ids():
    state, job_id = add_pending_job(make_recorded_cluster())
    everything = wire.KillJobs(state=0, signal=9)
    assert to_command("REQUEST_KILL_JOBS", everything, BOB, state=state).targets == ()
    named = to_command(
        "REQUEST_KILL_JOBS", wire.KillJobs(state=12, signal=9, jobs_array=[str(job_id)]), BOB, state=state
    )
    outcome = apply(state, c.decode(c.encode(named)))
    assert outcome.reply == Results((TargetResult(str(job_id), Refusal.ACCESS_DENIED),))


def test_several_jobs_are_cancelled_at_once():
    state, first = add_pending_job(make_recorded_cluster())
    state, second = add_pending_job(state)
    kill = to_command("REQUEST_KILL_JOBS", wire.KillJobs(state=0, signal=9), state=state)
    outcome = apply(state, kill)
    assert outcome.reply == Results((TargetResult(str(first)), TargetResult(str(second))))
    assert not outcome.cluster.pending


@for_recorded_releases("scontrol-requeue", "REQUEST_JOB_REQUEUE")
def test_requeue_may_hold(release):
    plain = recorded_command("scontrol-requeue", "REQUEST_JOB_REQUEUE", release)
    held = recorded_command("scontrol-requeuehold", "REQUEST_JOB_REQUEUE", release, ROOT)
    assert (plain.hold, plain.special_exit, plain.user_id) == (False, False, ALICE)
    assert (held.hold, held.special_exit, held.user_id) == (True, False, ROOT)


@for_recorded_releases("scontrol-top", "REQUEST_TOP_JOB")
def test_top_parses_job_list(release):
    assert len(recorded_command("scontrol-top", "REQUEST_TOP_JOB", release).targets) == 1
    assert to_command("REQUEST_TOP_JOB", wire.TopJob(job_id_str="3,4,5")).targets == (Target(3), Target(4), Target(5))


def test_user_cannot_suspend_job():
    assert dispatch("REQUEST_SUSPEND", wire.SuspendJob(job_id_str="5")) == Rejected(Refusal.ACCESS_DENIED)


@for_recorded_releases("scontrol-update-node", "REQUEST_UPDATE_NODE")
def test_a_node_is_drained_with_its_reason(release):
    update = recorded_command("scontrol-update-node", "REQUEST_UPDATE_NODE", release, ROOT)
    assert (update.names, update.state, update.reason, update.changes) == ("n4", "drain", "bad fan", {})
    node = apply(make_recorded_cluster(), update).cluster.nodes["n4"]
    assert (bool(node.flags & NodeFlag.DRAIN), node.reason, node.reason_uid) == (True, "bad fan", ROOT)


def test_node_resume_can_change_other_fields():
    update = recorded_command("scontrol-update-node-resume", "REQUEST_UPDATE_NODE", uid=ROOT)
    assert (update.state, update.changes) == ("resume", {"comment": "c1", "weight": 5})


@pytest.mark.parametrize(
    ("wire_state", "state_name"),
    [(1, "down"), (2, "idle"), (0x200, "drain"), (0x100, "resume"), (64, "undrain"), (0x2000, "fail")],
)
def test_wire_node_states_map_to_state_names(wire_state, state_name):
    record = wire.NodeUpdate(node_names="n1", node_state=wire_state, reason="x")
    assert to_command("REQUEST_UPDATE_NODE", record, ROOT).state == state_name


def test_unknown_node_state_is_rejected():
    record = wire.NodeUpdate(node_names="n1", node_state=0x40000)
    assert dispatch("REQUEST_UPDATE_NODE", record, ROOT) == Rejected(Refusal.INVALID_NODE_STATE)


def test_partition_update_changes_only_specified_fields():
    update = recorded_command("scontrol-update-partition", "REQUEST_UPDATE_PARTITION", uid=ROOT)
    assert (update.name, update.state) == ("long", PartitionState.DRAIN)
    assert update.changes == {"allow_groups": "alice", "max_time_min": 30, "priority_job_factor": 10}


@pytest.mark.parametrize(
    ("fields", "changes"),
    [
        ({"flags": 1}, {"is_default": True}),
        ({"flags": 0x100 | 2}, {"is_default": False, "hidden": True}),
        ({"max_share": 0}, {"over_subscribe": "EXCLUSIVE", "max_share": 0}),
        ({"max_share": 1}, {"over_subscribe": "NO", "max_share": 1}),
        ({"max_share": 4}, {"over_subscribe": "YES", "max_share": 4}),
        ({"max_share": 0x8004}, {"over_subscribe": "FORCE", "max_share": 4}),
        ({"def_mem_per_cpu": 1 << 63 | 9}, {"default_memory_per_cpu_mib": 9, "default_memory_per_node_mib": None}),
        ({"max_mem_per_cpu": 9}, {"max_memory_per_node_mib": 9, "max_memory_per_cpu_mib": None}),
        ({"allow_groups": "ALL"}, {"allow_groups": None}),
        ({"nodes": "n[1-2]"}, {"nodes": "n[1-2]", "dynamic_features": ()}),
        ({"max_time": 0xFFFFFFFF}, {"max_time_min": UNLIMITED}),
    ],
)
def test_partition_fields_are_interpreted_as_in_slurm(fields, changes):
    record = wire.PartitionUpdate(name="long", **fields)
    assert to_command("REQUEST_UPDATE_PARTITION", record, ROOT).changes == changes


def test_create_and_delete_partition():
    record = wire.PartitionUpdate(name="new", nodes="n[1-2]", max_time=5)
    create = to_command("REQUEST_CREATE_PARTITION", record, ROOT)
    assert create.partition == Partition(name="new", nodes="n[1-2]", max_time_min=5, min_nodes=1)
    delete = recorded_command("scontrol-delete-partition", "REQUEST_DELETE_PARTITION", uid=ROOT)
    assert delete.name == "newpart"


ADMINISTRATORS_ONLY = [
    ("REQUEST_UPDATE_NODE", wire.NodeUpdate(node_names="n1"), Refusal.USER_ID_MISSING),
    ("REQUEST_CREATE_PARTITION", wire.PartitionUpdate(name="x"), Refusal.USER_ID_MISSING),
    ("REQUEST_UPDATE_PARTITION", wire.PartitionUpdate(name="x"), Refusal.USER_ID_MISSING),
    ("REQUEST_DELETE_PARTITION", wire.PartitionDelete(name="x"), Refusal.USER_ID_MISSING),
    ("REQUEST_RECONFIGURE", None, Refusal.USER_ID_MISSING),
    ("REQUEST_SHUTDOWN", wire.ShutdownRequest(), Refusal.USER_ID_MISSING),
    ("REQUEST_TAKEOVER", None, Refusal.USER_ID_MISSING),
    ("REQUEST_CONTROL", None, Refusal.USER_ID_MISSING),
    ("REQUEST_SET_DEBUG_LEVEL", wire.SetDebugLevel(debug_level=5), Refusal.PERMISSION),
    ("REQUEST_SET_DEBUG_FLAGS", wire.SetDebugFlags(), Refusal.PERMISSION),
    ("REQUEST_SET_SCHEDLOG_LEVEL", wire.SetDebugLevel(), Refusal.PERMISSION),
    ("MESSAGE_NODE_REGISTRATION_STATUS", wire.NodeRegistration(node_name="n1"), Refusal.USER_ID_MISSING),
    ("REQUEST_COMPLETE_BATCH_SCRIPT", wire.BatchComplete(job_id=1), Refusal.USER_ID_MISSING),
    ("MESSAGE_EPILOG_COMPLETE", wire.EpilogComplete(job_id=1), Refusal.USER_ID_MISSING),
    ("REQUEST_COMPLETE_PROLOG", wire.PrologComplete(job_id=1), Refusal.USER_ID_MISSING),
]


@pytest.mark.parametrize(
    ("message", "record", "code"), ADMINISTRATORS_ONLY, ids=[row[0] for row in ADMINISTRATORS_ONLY]
)
def test_users_cannot_send_admin_or_node_requests(message, record, code):
    assert dispatch(message, record, ALICE) == Rejected(code)
    for uid in (ROOT, SLURM):
        assert dispatch(message, record, uid) != Rejected(code)


def test_controller_requests_map_to_application_actions():
    level = dispatch(
        "REQUEST_SET_DEBUG_LEVEL", recorded_message("22.05", "scontrol-setdebug", "REQUEST_SET_DEBUG_LEVEL"), ROOT
    )
    assert level == SetLogLevel("debug", 5)
    assert dispatch("REQUEST_RECONFIGURE", None, ROOT) == Reconfigure()
    stop = dispatch("REQUEST_SHUTDOWN", recorded_message("22.05", "scontrol-shutdown", "REQUEST_SHUTDOWN"), ROOT)
    assert stop == Shutdown(ROOT, nodes=True)


@for_recorded_releases("startup-slurmd", "MESSAGE_NODE_REGISTRATION_STATUS")
def test_registration_reports_hardware_and_version(release):
    record = recorded_message(release, "startup-slurmd", "MESSAGE_NODE_REGISTRATION_STATUS")
    register = to_command("MESSAGE_NODE_REGISTRATION_STATUS", record, ROOT, release=release)
    facts = register.facts
    assert register.name == record.node_name
    assert (facts.cpus, facts.sockets, facts.cores_per_socket, facts.threads_per_core) == (4, 1, 4, 1)
    assert (facts.arch, facts.real_memory_mib) == ("x86_64", record.real_memory)
    assert facts.version.startswith(release)
    assert facts.protocol_version == make_request_context(release=release).version
    assert register.startup
    assert register.jobs == ()


def test_a_node_that_registers_is_idle():
    record = recorded_message("22.05", "startup-slurmd", "MESSAGE_NODE_REGISTRATION_STATUS")
    node = apply(make_recorded_cluster(), to_command("MESSAGE_NODE_REGISTRATION_STATUS", record, ROOT)).cluster.nodes[
        record.node_name
    ]
    assert (node.state, node.facts.version) == (NodeState.IDLE, "22.05.8")


def test_boot_time_jitter_is_ignored():
    record = recorded_message("22.05", "startup-slurmd", "MESSAGE_NODE_REGISTRATION_STATUS")
    record.flags = 0
    state = apply(make_recorded_cluster(), to_command("MESSAGE_NODE_REGISTRATION_STATUS", record, ROOT)).cluster
    record.up_time += 2
    second = to_command("MESSAGE_NODE_REGISTRATION_STATUS", record, ROOT, state=state)
    assert second.facts == state.nodes[record.node_name].facts


def test_registration_deduplicates_jobs_and_allows_for_launches_in_flight():
    steps = [wire.StepId(job_id=job_id, step_id=BATCH_STEP) for job_id in (7, 5, 7)]
    record = wire.NodeRegistration(node_name="n1", timestamp=NOW_S - 3, step_id=steps)
    register = to_command("MESSAGE_NODE_REGISTRATION_STATUS", record, ROOT)
    assert register.jobs == (5, 7)
    assert register.since_s == NOW_S - 3 - 10


@for_recorded_releases("sbatch-plain", "REQUEST_COMPLETE_BATCH_SCRIPT")
def test_batch_completion_maps_to_command(release):
    ended = recorded_command("sbatch-plain", "REQUEST_COMPLETE_BATCH_SCRIPT", release, ROOT)
    assert (ended.job_id, ended.node, ended.exit_status, ended.slurm_rc) == (1, "n1", 0, 0)


@pytest.mark.parametrize(
    ("job_rc", "slurm_rc", "status", "expected_rc"),
    [(768, 0, 768, 0), (9, 0, 9, 0), (0, 4010, 256, 4010), (53, 4021, 53, 0), (0, 4020, 256, 4020), (0, 4021, 256, 0)],
)
def test_only_node_errors_are_passed_on_for_requeue(job_rc, slurm_rc, status, expected_rc):
    record = wire.BatchComplete(job_id=4, job_rc=job_rc, slurm_rc=slurm_rc, node_name="n1")
    ended = to_command("REQUEST_COMPLETE_BATCH_SCRIPT", record, ROOT)
    assert (ended.exit_status, ended.slurm_rc) == (status, expected_rc)


@pytest.mark.parametrize(
    ("slurm_rc", "reason"), [(0, None), (4022, "Prolog error"), (4019, "batch job complete failure"), (4008, None)]
)
def test_node_is_drained_for_errors_that_would_affect_next_job(slurm_rc, reason):
    record = wire.BatchComplete(job_id=4, job_rc=0, slurm_rc=slurm_rc, node_name="n1")
    assert to_command("REQUEST_COMPLETE_BATCH_SCRIPT", record, ROOT).drain_reason == reason


@pytest.mark.parametrize(
    ("flags", "parameters", "held"),
    [
        (JobStateFlag.LAUNCH_FAILED | JobStateFlag.REQUEUE_HOLD, None, True),  # slurmd 22.05
        (JobStateFlag.LAUNCH_FAILED, None, True),  # slurmd 24.11
        (JobStateFlag.LAUNCH_FAILED, "bf_interval=1,nohold_on_prolog_fail", False),
        (JobStateFlag.LAUNCH_FAILED | 0x200, "nohold_on_prolog_fail", True),  # slurmd 26.05: no login environment
        (0, None, False),
    ],
)
@pytest.mark.parametrize("id_fields", [{"job_id": 4}, {"step_id": wire.StepId(job_id=4)}], ids=["25.05", "25.11"])
def test_launch_failure_holds_job_unless_nohold_is_configured(flags, parameters, held, id_fields):
    config = msgspec.structs.replace(CONFIG, scheduler_parameters=parameters)
    record = wire.RequeueJob(**id_fields, flags=int(flags))
    requeue = to_command("REQUEST_JOB_REQUEUE", record, ROOT, config=config)
    assert (requeue.target.job_id, requeue.hold, requeue.launch_failed) == (4, held, bool(flags))


def test_array_task_flag_is_ignored_for_non_array_job():
    record = wire.KillStep(sjob_id="4", signal=9, flags=int(KillFlag.ARRAY_TASK))
    assert to_command("REQUEST_KILL_JOB", record, ROOT) == to_command(
        "REQUEST_KILL_JOB", wire.KillStep(sjob_id="4", signal=9), ROOT
    )


@pytest.mark.parametrize(("prolog_rc", "drained"), [(0, False), (1, True)])
def test_a_node_whose_prolog_failed_is_drained(prolog_rc, drained):
    result = dispatch(
        "REQUEST_COMPLETE_PROLOG", wire.PrologComplete(job_id=4, node_name="n1", prolog_rc=prolog_rc), ROOT
    )
    assert (result != Done()) == drained
    if drained:
        assert (result.command.names, result.command.state, result.command.reason) == ("n1", "drain", "Prolog error")


@pytest.mark.parametrize(("is_flurm", "run"), [(True, 2), (False, None)])
def test_only_flurmd_reports_which_run_ended(is_flurm, run):
    world = World(nodes=1)
    world.do(c.RegisterNode("n1", world.node("n1").facts.with_(is_flurm=is_flurm), now_s=world.now_s))
    record = wire.BatchComplete(job_id=4, user_id=BatchCompletionInfo(2).wire_value, node_name="n1")
    assert to_command("REQUEST_COMPLETE_BATCH_SCRIPT", record, ROOT, state=world.cluster).run == run


@pytest.mark.parametrize(("run", "has_failed"), [(0, True), (1, False)])
def test_killing_a_fenced_run_that_is_newer_than_the_backup_does_not_fail_the_job(run, has_failed):
    world = World(nodes=1)
    facts = world.node("n1").facts.with_(is_flurm=True, supervises_runs=True)
    world.do(c.RegisterNode("n1", facts, now_s=world.now_s))
    job_id = world.start(fault_tolerance=FaultTolerance(fence=True))
    record = wire.BatchComplete(job_id=job_id, job_rc=9, user_id=BatchCompletionInfo(run).wire_value, node_name="n1")
    world.do(to_command("REQUEST_COMPLETE_BATCH_SCRIPT", record, ROOT, state=world.cluster))
    assert world.job(job_id).state.is_finished == has_failed


def test_rejected_duplicate_launch_does_not_end_job():
    record = wire.BatchComplete(job_id=4, job_rc=1, slurm_rc=2011, node_name="n1")
    assert dispatch("REQUEST_COMPLETE_BATCH_SCRIPT", record, ROOT) == Rejected(Refusal.ALREADY_DONE)


@for_recorded_releases("sbatch-plain", "MESSAGE_EPILOG_COMPLETE")
def test_epilog_completion_gets_no_response(release):
    record = recorded_message(release, "sbatch-plain", "MESSAGE_EPILOG_COMPLETE")
    call = dispatch("MESSAGE_EPILOG_COMPLETE", record, ROOT, release=release)
    assert requests.lookup_rpc(MessageType.MESSAGE_EPILOG_COMPLETE).form is ResponseForm.NONE
    assert (call.command.job_id, call.command.node) == (1, "n1")


def test_successful_prolog_completion_is_a_no_op():
    assert dispatch("REQUEST_COMPLETE_PROLOG", wire.PrologComplete(job_id=1), ROOT) == Done()


@pytest.mark.parametrize("target", ["1" * 5000, "\u00b2", "x", "5_", "5_[", "5_[1-" + "9" * 5000 + "]", "-1"])
@pytest.mark.parametrize("message", ["REQUEST_KILL_JOB", "REQUEST_CANCEL_JOB_STEP"])
def test_invalid_job_id_string_is_rejected(message, target):
    state, _ = cluster_with_running_job()
    record = wire.KillStep(sjob_id=target, signal=9, step_id=wire.StepId(step_id=BATCH_STEP))
    result = dispatch(message, record, state=state)
    reply = result if isinstance(result, Rejected) else apply(state, result.command).reply
    assert isinstance(reply, Rejected)


@pytest.mark.parametrize(("reason", "code"), [("STORAGE_FULL", 28), ("BUSY", 11), ("NOT_LEADER", 2131)])
def test_log_write_failures_map_to_error_codes(reason, code):
    assert errno_of_unavailable(reason) == code


def test_every_raft_reject_reason_has_an_error_code():
    from flurm.raft.effects import RejectReason

    assert all(errno_of_unavailable(reason.name) > 0 for reason in RejectReason)
