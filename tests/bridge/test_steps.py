"""Steps as `srun` asks for them: their places and credentials against those that real slurmctld gave."""

from __future__ import annotations

import functools
import gzip
import json
from typing import Any

import msgspec
import pytest

from flurm.bridge.calls import Call
from flurm.bridge.context import Context
from flurm.bridge.jobs import steps
from flurm.bridge.nodes import reports
from flurm.bridge.replies import code_of, number
from flurm.config.records import Config
from flurm.core import machine
from flurm.core.apply import apply
from flurm.core.effects import Rejected, StepCreated
from flurm.core.places.asks import asks_of
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.tables import put_node
from protocol import messages as wire
from protocol.auth import Authority
from protocol.auth.identity import Signer
from protocol.auth.munge import MungeKey
from protocol.codec import decode_body, pack, unpack
from protocol.constants import EXTERN_STEP, NO_VAL, NO_VAL16, MessageType, StepFlag
from protocol.credential import check_launch_credential, check_sbcast_credential
from protocol.errno import Errno
from protocol.frame import decode_frame
from protocol.versions import Version
from tests.bridge.recorded import DATA, differences
from tests.bridge.sent import ask
from tests.core.world import ALICE, BOB, World

NOW_S = 1000
KEY = MungeKey(b"k" * 128)
AUTHORITY = Authority(Signer(KEY, 0, 0), launch_signer=Signer(KEY, 0, 0))
OTHERWISE = (
    "uid", "gid", "pw_name", "pw_gecos", "pw_dir", "pw_shell", "gids", "gr_names", "id", "ctime", "job_start_time",
    "job_end_time", "job_std_in", "job_std_out", "job_std_err", "step_id",
)  # fmt: skip
"""Of a credential: what is the user's, the script's or the moment's."""

OTHERWISE_ANSWERED = {
    ("22.05", "srun -O --exact -n8 true"): "24.11 runs it",
    ("22.05", "srun -I -n1 -C big true"): "slurmctld waits for what the job has not",
    ("22.05", "srun -I -n1 -C nosuch true"): "the same; 24.11 refuses it",
    ("24.11", "srun -I -n1 -C big true"): "the same",
}


@functools.cache
def recorded() -> dict[str, list[tuple[str, str]]]:
    return json.loads(gzip.decompress((DATA / "steps.json.gz").read_bytes()))


def read(text: str) -> tuple[int, int, Any]:
    frame = decode_frame(bytes.fromhex(text))
    return frame.version, frame.msg_type, decode_body(frame.msg_type, frame.body, frame.version)


def cases() -> list[Any]:
    """Every recorded request with its answer, named by what srun was told."""
    found = []
    for release, pairs in recorded().items():
        for request, answer in pairs:
            version, _, record = read(request)
            if (release, record.submit_line) not in OTHERWISE_ANSWERED:
                found.append(pytest.param(version, record, read(answer)[1:], id=f"{release} {record.submit_line}"))
    return found


def a_job_of_two_nodes() -> tuple[Cluster, int]:
    """The job in which the recorded steps ran: two CPUs and 400 MiB on each of n1 and n2."""
    world = World(nodes=4, settings=Settings(cluster_name="testc", default_memory_per_cpu_mib=100))
    for node in list(world.cluster.nodes.values()):
        features = ("fast",) if node.name in ("n1", "n2") else ("big",)
        world.cluster = put_node(world.cluster, node.with_(cores_per_socket=2, features=features))
    job_id = world.start(min_nodes=2, max_nodes=2, num_tasks=4, min_cpus=4, memory_per_node_mib=400)
    return world.cluster, job_id


def context(cluster: Cluster, version: int = Version.V22_05, uid: int = ALICE, config: Config | None = None) -> Context:
    return Context(
        cluster=cluster, version=version, uid=uid, gid=uid, now_s=NOW_S, authority=AUTHORITY, peer=("10.0.0.7", 40000),
        config=config or Config(),
    )  # fmt: skip


def asked(record: wire.StepCreateRequest, cluster: Cluster, job_id: int, **who: Any) -> tuple[Cluster, Any]:
    """What becomes of a request for a step in this job."""
    record = msgspec.structs.replace(record, step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL))
    call = ask(MessageType.REQUEST_JOB_STEP_CREATE, record, context(cluster, **who))
    if not isinstance(call, Call):
        return cluster, call
    outcome = apply(cluster, call.command)
    return outcome.cluster, outcome.reply


@pytest.mark.parametrize("version,record,answer", cases())
def test_a_step_gets_the_place_that_slurmctld_gives_it(version, record, answer):
    cluster, job_id = a_job_of_two_nodes()
    cluster, reply = asked(record, cluster, job_id, version=version)
    if isinstance(reply, Rejected):
        assert (MessageType.RESPONSE_SLURM_RC, code_of(reply.code)) == (answer[0], answer[1].return_code)
        return
    msg_type, ours = steps.created(reply, context(cluster, version))
    theirs = answer[1]
    assert msg_type == answer[0]
    again = unpack(wire.StepCreateResponse, pack(ours, version), version)
    assert differences(again.step_layout, theirs.step_layout) == {}
    assert differences(again.slurm_cred.credential, theirs.slurm_cred.credential, *OTHERWISE) == {}
    assert differences(again, theirs, "job_id", "job_step_id", "step_id", "step_layout", "slurm_cred") == {}


@pytest.mark.parametrize("version", (Version.V22_05, Version.V24_11, Version.V26_05))
def test_the_credential_of_a_step_is_signed(version):
    cluster, job_id = a_job_of_two_nodes()
    cluster, reply = asked(plain(), cluster, job_id, version=version)
    _, answer = steps.created(reply, context(cluster, version))
    sent = unpack(wire.StepCreateResponse, pack(answer, version), version)
    assert check_launch_credential(sent.slurm_cred, version, KEY, NOW_S).uid == 0
    assert sent.slurm_cred.credential.step_id.step_id == 0


@pytest.mark.parametrize(
    "of_the_job",
    [
        {"tres_per_step": "gres/gpu:4"},
        {"tres_per_task": "cpu=2,gres/gpu=1"},
        {"tres_per_node": "gres:gpu:1,none", "mem_per_tres": "gres:gpu:500"},
        {"ntasks_per_tres": 2},
    ],
)
def test_a_step_that_wants_no_cards_gets_none_of_those_that_its_variables_name(of_the_job):
    cluster, job_id = a_job_of_two_nodes()
    cluster, reply = asked(plain(**{"tres_per_node": "none"} | of_the_job), cluster, job_id)
    assert isinstance(reply, StepCreated)
    assert asks_of(cluster.steps[job_id].running[0].spec) == ()


@pytest.mark.parametrize(
    ("version", "cards", "kept"),
    [(Version.V22_05, None, False), (Version.V22_05, "gres:gpu:1", True), (Version.V24_11, None, True)],
)
def test_an_old_srun_that_names_no_cards_has_not_meant_its_jobs_cpus_for_each(version, cards, kept):
    cluster, job_id = a_job_of_two_nodes()
    record = plain(
        step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL),
        cpus_per_tres="gres:gpu:3",
        tres_per_node=cards,
    )
    call = ask(MessageType.REQUEST_JOB_STEP_CREATE, record, context(cluster, version))
    assert bool(call.command.spec.cpus_per_tres) == kept


@pytest.mark.parametrize(
    ("version", "cards", "cpus"),
    [
        (Version.V24_11, {"tres_per_step": "gres/gpu:6"}, 2),
        (Version.V24_11, {"tres_per_node": "gres/gpu:3"}, 2),
        (Version.V24_11, {"tres_per_task": "gres/gpu=3"}, 12),
        (Version.V22_05, {"tres_per_step": "gres:gpu:6"}, 12),
    ],
)
def test_cpus_that_a_newer_srun_has_counted_for_all_cards_are_not_so_many_for_each_task(version, cards, cpus):
    cluster, job_id = a_job_of_two_nodes()
    step_id = wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
    record = plain(step_id=step_id, num_tasks=2, cpu_count=12, cpus_per_tres="gres/gpu:2", **cards)
    assert ask(MessageType.REQUEST_JOB_STEP_CREATE, record, context(cluster, version)).command.spec.cpus == cpus


def plain(**fields: Any) -> wire.StepCreateRequest:
    """What srun sends without options."""
    record = read(recorded()["22.05"][1][0])[2]
    return msgspec.structs.replace(record, **fields)


def test_where_an_srun_hears_of_its_step_is_where_it_asked_from():
    cluster, job_id = a_job_of_two_nodes()
    cluster, _ = asked(plain(host="somewhere.else", port=7), cluster, job_id)
    srun = cluster.steps[job_id].running[0].spec.srun
    assert (srun.address, srun.port, srun.host) == ("10.0.0.7", 7, "somewhere.else")


@pytest.mark.parametrize(
    "fields,refusal",
    [
        ({"features": "nosuch"}, Refusal.INVALID_FEATURE),
        ({"features": "big"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"step_het_grps": "0,1"}, Refusal.NOT_SUPPORTED),
        ({"resv_port_cnt": 2}, Refusal.NOT_SUPPORTED),
        ({"tres_per_node": "gres/gpu:1"}, Refusal.INVALID_GRES),
        ({"node_list": "n" * 200_000}, Refusal.PATHNAME_TOO_LONG),
    ],
)
def test_what_a_step_cannot_have_is_refused(fields, refusal):
    cluster, job_id = a_job_of_two_nodes()
    cluster, reply = asked(plain(**fields), cluster, job_id)
    assert (reply.code, len(cluster.steps)) == (refusal, 0)
    assert (refusal is Refusal.NOT_SUPPORTED) == ("FLURM does not support" in (reply.text or ""))


def test_there_are_no_steps_while_a_controller_of_an_older_release_may_lead():
    cluster, job_id = a_job_of_two_nodes()
    cluster = cluster.with_(machine_version=1)
    assert machine.supported()[1] > 1
    assert asked(plain(), cluster, job_id)[1] == Rejected(Refusal.NOT_SUPPORTED)


def test_one_who_is_not_the_owner_gets_no_step_not_even_root():
    cluster, job_id = a_job_of_two_nodes()
    assert asked(plain(), cluster, job_id, uid=0)[1] == Rejected(Refusal.ACCESS_DENIED)


def test_a_step_that_has_ended_before_its_srun_heard_of_it_is_none():
    cluster, job_id = a_job_of_two_nodes()
    _, answer = steps.created(StepCreated(job_id, 3), context(cluster))
    assert answer.return_code == code_of(Refusal.INVALID_JOB_ID)


def test_steps_are_listed_with_their_job_and_found_by_their_number():
    cluster, job_id = a_job_of_two_nodes()
    cluster, _ = asked(plain(name="one"), cluster, job_id)
    cluster, _ = asked(plain(name="two"), cluster, job_id)
    cluster, busy = asked(plain(srun_pid=9), cluster, job_id)
    assert busy == Rejected(Refusal.NODES_BUSY)

    def listed(step_id: int) -> list[tuple[int, str | None, int]]:
        request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job_id, step_id=step_id, step_het_comp=NO_VAL))
        answer = ask(MessageType.REQUEST_JOB_STEP_INFO, request, context(cluster))[1]
        return [(each.step_id.step_id, each.name, each.state) for each in answer.job_steps]

    assert listed(NO_VAL) == [(0xFFFFFFFB, "batch", 1), (0, "one", 1), (1, "two", 1), (0xFFFFFFFD, None, 0)]
    assert listed(0) == [(0, "one", 1)]
    assert listed(5) == []
    layout = ask(MessageType.REQUEST_STEP_LAYOUT, wire.StepId(job_id=job_id, step_id=0), context(cluster))[1]
    assert (layout.node_list, layout.tids) == ("n1", [[0]])


def test_the_end_of_a_step_is_told_by_its_nodes_or_by_an_srun_that_could_not_launch_it():
    cluster, job_id = a_job_of_two_nodes()
    cluster, _ = asked(plain(), cluster, job_id)

    def over(uid: int = 0, job: int = job_id, **fields: Any) -> Any:
        told = wire.StepComplete(step_id=wire.StepId(job_id=job, step_id=0), **fields)
        return ask(MessageType.REQUEST_STEP_COMPLETE, told, context(cluster, uid=uid))

    assert over(ALICE, step_rc=1001).command.exit_status == 1001
    assert over(BOB) == Rejected(Refusal.USER_ID_MISSING)
    assert over(BOB, job=99) == Rejected(Refusal.INVALID_JOB_ID)

    assert over(step_rc=9).command.exit_status == 9
    assert over(step_rc=0xFFFFFFFE).command.exit_status == 256
    cluster = apply(cluster, over().command).cluster
    assert cluster.steps[job_id].running == ()


def test_a_step_is_cancelled_by_its_number():
    cluster, job_id = a_job_of_two_nodes()
    cluster, _ = asked(plain(), cluster, job_id)
    wanted = wire.KillStep(step_id=wire.StepId(job_id=job_id, step_id=0, step_het_comp=NO_VAL), signal=9)
    command = ask(MessageType.REQUEST_CANCEL_JOB_STEP, wanted, context(cluster)).command
    assert (command.job_id, command.step_id, command.signal) == (job_id, 0, 9)


@pytest.mark.parametrize(
    "limits,refusal",
    [({"max_step_count": 1}, Refusal.STEP_LIMIT), ({"max_tasks_per_node": 1}, Refusal.BAD_TASK_COUNT), ({}, None)],
)
def test_a_site_limits_the_steps_of_a_job_and_the_tasks_of_a_step(limits, refusal):
    cluster, job_id = a_job_of_two_nodes()
    cluster, _ = asked(plain(), cluster, job_id)
    config = Config(**limits)
    _, reply = asked(plain(num_tasks=2, cpu_count=2), cluster, job_id, config=config)
    assert reply == (Rejected(refusal) if refusal else StepCreated(job_id, 1))


def test_the_time_limit_of_a_step_is_shown_and_changed():
    cluster, job_id = a_job_of_two_nodes()
    cluster, _ = asked(plain(time_limit=5), cluster, job_id)
    assert cluster.steps[job_id].running[0].spec.time_limit_min == 5
    for version, record in (
        (Version.V22_05, wire.StepUpdate(job_id=job_id, step_id=0, time_limit=7)),
        (Version.V26_05, wire.StepUpdate(step=wire.StepId(job_id=job_id, step_id=0), time_limit=8)),
    ):
        call = ask(MessageType.REQUEST_UPDATE_JOB_STEP, record, context(cluster, version))
        cluster = apply(cluster, call.command).cluster
        request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job_id, step_id=0))
        answer = ask(MessageType.REQUEST_JOB_STEP_INFO, request, context(cluster))[1]
        assert [each.time_limit for each in answer.job_steps] == [record.time_limit]


@pytest.mark.parametrize("version", (Version.V22_05, Version.V24_11, Version.V26_05))
def test_files_may_be_sent_to_the_nodes_of_a_job_and_of_a_step(version):
    cluster, job_id = a_job_of_two_nodes()
    cluster, _ = asked(plain(), cluster, job_id)

    def may_send(step_id: int, job: int = job_id, uid: int = ALICE) -> Any:
        record = wire.SelectedStep(step_id=wire.StepId(job_id=job, step_id=step_id, step_het_comp=NO_VAL))
        return ask(MessageType.REQUEST_JOB_SBCAST_CRED, record, context(cluster, version, uid))

    for step_id, nodes in ((NO_VAL, "n[1-2]"), (0, "n1")):
        answer = may_send(step_id)[1]
        sent = unpack(wire.JobSbcastCred, pack(answer, version), version)
        assert check_sbcast_credential(sent.sbcast_cred, version, KEY, NOW_S).uid == 0
        assert (sent.node_list, sent.sbcast_cred.nodes) == (nodes, nodes)
        assert sent.sbcast_cred.expiration == cluster.jobs[job_id].end_s
    assert may_send(7) == may_send(0, job=99) == number(Errno.ESLURM_INVALID_JOB_ID)
    assert may_send(0, uid=BOB) == number(Errno.ESLURM_USER_ID_MISSING)
    cluster = cluster.with_(jobs=cluster.jobs.set(job_id, cluster.jobs[job_id].with_(state=JobState.SUSPENDED)))
    assert may_send(NO_VAL)[1].node_list == "n[1-2]"


def test_where_jobs_are_contained_each_has_its_extern_step():
    cluster, job_id = a_job_of_two_nodes()
    everything = wire.StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    config = Config(prolog_flags=frozenset({"alloc", "contain"}))
    seen = context(cluster, config=config)
    answer = ask(MessageType.REQUEST_JOB_STEP_INFO, wire.StepInfoRequest(step_id=everything), seen)[1]
    assert [(each.name, each.nodes, each.num_tasks) for each in answer.job_steps] == [
        ("extern", "n[1-2]", 2),
        ("batch", "n1", 1),
    ]
    extern = wire.StepId(job_id=job_id, step_id=EXTERN_STEP)
    assert ask(MessageType.REQUEST_STEP_LAYOUT, extern, seen)[1].tids == [[0], [1]]


def test_an_extern_step_does_not_say_that_a_node_still_has_the_script():
    cluster, job_id = a_job_of_two_nodes()
    cluster = cluster.with_(jobs=cluster.jobs.set(job_id, cluster.jobs[job_id].with_(launch="sent")))
    steps = [wire.StepId(job_id=job_id, step_id=EXTERN_STEP)]
    told = (
        reports.register(wire.NodeRegistration(node_name=name, step_id=steps), context(cluster))
        for name in ("n1", "n2")
    )
    assert [each.command.jobs for each in told] == [(), (job_id,)]


def test_a_step_that_launches_for_others_takes_nothing_from_them():
    cluster, job_id = a_job_of_two_nodes()
    whole = read(recorded()["22.05"][0][0])[2]
    for flags in (9, 9 | StepFlag.EXT_LAUNCHER):
        cluster, reply = asked(msgspec.structs.replace(whole, flags=flags), cluster, job_id)
        assert isinstance(reply, StepCreated)
    request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job_id, step_id=1))
    (shown,) = ask(MessageType.REQUEST_JOB_STEP_INFO, request, context(cluster))[1].job_steps
    assert (shown.num_cpus, shown.tres_fmt_alloc_str, shown.nodes) == (0, None, "n[1-2]")


@pytest.mark.parametrize(
    ("version", "task", "meant"), [(Version.V24_11, 0, 0), (Version.V24_11, NO_VAL, 1), (Version.V22_05, 0, 1)]
)
def test_a_step_is_made_in_the_task_that_is_named_also_in_task_0(version, task, meant):
    world = World()
    array = world.submit(array="0-1")
    world.schedule()
    record = wire.StepCreateRequest(step_id=wire.StepId(job_id=array), array_task_id=task)
    assert steps._job_of(record, world.cluster, version).array.task_id == meant


@pytest.mark.parametrize(("task", "meant"), [(0, 0), (1, 1), (NO_VAL, "ESLURM_JOB_PENDING"), (4, "ESLURM_JOB_PENDING"),
                                             (9, "ESLURM_INVALID_JOB_ID")])  # fmt: skip
def test_the_newest_srun_joins_the_task_that_it_names_in_the_place_of_a_step(task, meant):
    world = World()
    array = world.submit(array="0-4%2")
    world.schedule()
    asking = wire.AllocationInfoRequest(step_id=wire.StepId(0, array, task, NO_VAL))
    _, told = ask(MessageType.REQUEST_HET_JOB_ALLOC_INFO, asking, context(world.cluster, Version.V26_05))
    is_found = isinstance(told, wire.AllocationList)
    assert (world.job(told.msg[0].job_id).array.task_id if is_found else Errno(told.return_code).name) == meant


@pytest.mark.parametrize(("relative", "first_node"), [(0, 0), (1, 1), (NO_VAL16, None)])
def test_relative_0_is_not_the_same_as_none(relative, first_node):
    cluster, _ = a_job_of_two_nodes()
    assert steps._spec(plain(relative=relative), context(cluster)).first_node == first_node


@pytest.mark.parametrize("excluded", ["n9", "n1,n9", "n1.example.org", "n[1-"])
def test_a_step_is_refused_that_excludes_what_is_no_node(excluded):
    _, reply = asked(plain(exc_nodes=excluded), *a_job_of_two_nodes())
    assert reply == Rejected(Refusal.INVALID_NODE_NAME)


def test_a_step_may_exclude_a_node_outside_its_job():
    _, reply = asked(plain(exc_nodes="n4"), *a_job_of_two_nodes())
    assert isinstance(reply, StepCreated)


def test_the_newest_srun_may_exclude_what_is_no_node():
    _, reply = asked(plain(exc_nodes="n9"), *a_job_of_two_nodes(), version=Version.V26_05)
    assert isinstance(reply, StepCreated)


def test_srun_joins_a_heterogeneous_job_only_by_its_first_part():
    world = World()
    parts = world.submit(), world.submit()
    world.schedule()
    cluster = world.cluster
    for each in parts:
        cluster = cluster.with_(jobs=cluster.jobs.set(each, world.job(each).with_(parts=parts)))
    kind = MessageType.REQUEST_HET_JOB_ALLOC_INFO
    first, second = (ask(kind, wire.AllocationInfoRequest(each), context(cluster)) for each in parts)
    assert (len(first[1].msg), second) == (2, number(Errno.ESLURM_NOT_HET_JOB_LEADER))
