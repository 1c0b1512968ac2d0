"""Tests of srun's step requests; layouts and credentials are compared with those of a real slurmctld."""

from typing import Any

import msgspec
import pytest

from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.jobs import steps
from flurm.bridge.nodes import reports
from flurm.bridge.replies import errno_for, rc_response
from flurm.config.records import Config
from flurm.core.apply import apply
from flurm.core.effects import Rejected, StepCreated
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.select.gres_request import gres_requests_of
from protocol import messages as wire
from protocol.codec import pack, unpack
from protocol.constants import EXTERN_STEP, NO_VAL, NO_VAL16, MessageType, StepFlag
from protocol.credential import verify_launch_signature, verify_sbcast_signature
from protocol.errno import Errno
from protocol.versions import Version
from tests.support.bridge.recorded import diff_fields
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.bridge.step_requests import (
    KEY,
    NOW_S,
    decode_hex_frame,
    load_step_recordings,
    make_step_context,
    make_step_request,
    make_two_node_job,
)
from tests.support.core.world import ALICE, BOB, World

IGNORED_CREDENTIAL_FIELDS = (
    "uid", "gid", "pw_name", "pw_gecos", "pw_dir", "pw_shell", "gids", "gr_names", "id", "ctime", "job_start_time",
    "job_end_time", "job_std_in", "job_std_out", "job_std_err", "step_id",
)  # fmt: skip
"""Credential fields that depend on the user, the script or the time."""

KNOWN_DIFFERENCES = {
    ("22.05", "srun -O --exact -n8 true"): "24.11 runs it",
    ("22.05", "srun -I -n1 -C big true"): "slurmctld waits for a feature that the job's nodes lack",
    ("22.05", "srun -I -n1 -C nosuch true"): "slurmctld 22.05 waits for an unknown feature; 24.11 rejects it",
    ("24.11", "srun -I -n1 -C big true"): "slurmctld waits for a feature that the job's nodes lack",
}


def recorded_cases() -> list[Any]:
    """Return a pytest parameter for each recorded request and response, named after srun's command line."""
    params = []
    for release, pairs in load_step_recordings().items():
        for request, response in pairs:
            version, _, record = decode_hex_frame(request)
            if (release, record.submit_line) not in KNOWN_DIFFERENCES:
                params.append(
                    pytest.param(version, record, decode_hex_frame(response)[1:], id=f"{release} {record.submit_line}")
                )
    return params


def request_step(
    record: wire.StepCreateRequest, cluster: Cluster, job_id: int, **context_args: Any
) -> tuple[Cluster, Any]:
    """Request a step in the job and return the new cluster state and the reply."""
    record = msgspec.structs.replace(record, step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL))
    call = dispatch_request(MessageType.REQUEST_JOB_STEP_CREATE, record, make_step_context(cluster, **context_args))
    if not isinstance(call, ManagerCall):
        return cluster, call
    outcome = apply(cluster, call.command)
    return outcome.cluster, outcome.reply


@pytest.mark.parametrize("version,record,response", recorded_cases())
def test_step_layout_and_credential_match_slurmctld(version, record, response):
    cluster, job_id = make_two_node_job()
    cluster, reply = request_step(record, cluster, job_id, version=version)
    if isinstance(reply, Rejected):
        assert (MessageType.RESPONSE_SLURM_RC, errno_for(reply.code)) == (response[0], response[1].return_code)
        return
    msg_type, actual = steps.build_create_response(reply, make_step_context(cluster, version))
    expected = response[1]
    assert msg_type == response[0]
    decoded = unpack(wire.StepCreateResponse, pack(actual, version), version)
    assert diff_fields(decoded.step_layout, expected.step_layout) == {}
    assert diff_fields(decoded.slurm_cred.credential, expected.slurm_cred.credential, *IGNORED_CREDENTIAL_FIELDS) == {}
    assert diff_fields(decoded, expected, "job_id", "job_step_id", "step_id", "step_layout", "slurm_cred") == {}


@pytest.mark.parametrize("version", (Version.V22_05, Version.V24_11, Version.V26_05))
def test_the_credential_of_a_step_is_signed(version):
    cluster, job_id = make_two_node_job()
    cluster, reply = request_step(make_step_request(), cluster, job_id, version=version)
    _, response = steps.build_create_response(reply, make_step_context(cluster, version))
    decoded = unpack(wire.StepCreateResponse, pack(response, version), version)
    assert verify_launch_signature(decoded.slurm_cred, version, KEY, NOW_S).uid == 0
    assert decoded.slurm_cred.credential.step_id.step_id == 0


@pytest.mark.parametrize(
    "inherited",
    [
        {"tres_per_step": "gres/gpu:4"},
        {"tres_per_task": "cpu=2,gres/gpu=1"},
        {"tres_per_node": "gres:gpu:1,none", "mem_per_tres": "gres:gpu:500"},
        {"ntasks_per_tres": 2},
    ],
)
def test_gres_none_overrides_gpu_options_inherited_from_job(inherited):
    cluster, job_id = make_two_node_job()
    cluster, reply = request_step(make_step_request(**{"tres_per_node": "none"} | inherited), cluster, job_id)
    assert isinstance(reply, StepCreated)
    assert gres_requests_of(cluster.steps[job_id].running[0].spec) == ()


@pytest.mark.parametrize(
    ("version", "gres", "is_retained"),
    [(Version.V22_05, None, False), (Version.V22_05, "gres:gpu:1", True), (Version.V24_11, None, True)],
)
def test_old_srun_without_gres_drops_inherited_cpus_per_gpu(version, gres, is_retained):
    cluster, job_id = make_two_node_job()
    record = make_step_request(
        step_id=wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL),
        cpus_per_tres="gres:gpu:3",
        tres_per_node=gres,
    )
    call = dispatch_request(MessageType.REQUEST_JOB_STEP_CREATE, record, make_step_context(cluster, version))
    assert bool(call.command.spec.cpus_per_tres) == is_retained


@pytest.mark.parametrize(
    ("version", "gres", "cpus"),
    [
        (Version.V24_11, {"tres_per_step": "gres/gpu:6"}, 2),
        (Version.V24_11, {"tres_per_node": "gres/gpu:3"}, 2),
        (Version.V24_11, {"tres_per_task": "gres/gpu=3"}, 12),
        (Version.V22_05, {"tres_per_step": "gres:gpu:6"}, 12),
    ],
)
def test_cpu_count_derived_from_gpus_by_newer_srun_is_not_per_task(version, gres, cpus):
    cluster, job_id = make_two_node_job()
    step_id = wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
    record = make_step_request(step_id=step_id, num_tasks=2, cpu_count=12, cpus_per_tres="gres/gpu:2", **gres)
    assert (
        dispatch_request(
            MessageType.REQUEST_JOB_STEP_CREATE, record, make_step_context(cluster, version)
        ).command.spec.cpus
        == cpus
    )


def test_srun_callback_address_is_peer_address():
    cluster, job_id = make_two_node_job()
    cluster, _ = request_step(make_step_request(host="somewhere.else", port=7), cluster, job_id)
    srun = cluster.steps[job_id].running[0].spec.srun
    assert (srun.address, srun.port, srun.host) == ("10.0.0.7", 7, "somewhere.else")


@pytest.mark.parametrize(
    "fields,refusal",
    [
        ({"features": "nosuch"}, Refusal.INVALID_FEATURE),
        ({"features": "big"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"step_het_grps": "0,1"}, Refusal.NOT_SUPPORTED),
        ({"resv_port_cnt": 2}, Refusal.PORTS_INVALID),
        ({"tres_per_node": "gres/gpu:1"}, Refusal.INVALID_GRES),
        ({"node_list": "n" * 200_000}, Refusal.PATHNAME_TOO_LONG),
    ],
)
def test_invalid_or_unsupported_step_request_is_rejected(fields, refusal):
    cluster, job_id = make_two_node_job()
    cluster, reply = request_step(make_step_request(**fields), cluster, job_id)
    assert (reply.code, len(cluster.steps)) == (refusal, 0)
    assert (refusal is Refusal.NOT_SUPPORTED) == ("FLURM does not support" in (reply.text or ""))


def test_even_root_cannot_create_step_in_another_users_job():
    cluster, job_id = make_two_node_job()
    assert request_step(make_step_request(), cluster, job_id, uid=0)[1] == Rejected(Refusal.ACCESS_DENIED)


def test_step_that_ended_before_response_returns_invalid_job_id():
    cluster, job_id = make_two_node_job()
    _, response = steps.build_create_response(StepCreated(job_id, 3), make_step_context(cluster))
    assert response.return_code == errno_for(Refusal.INVALID_JOB_ID)


def test_steps_are_listed_by_job_and_by_step_id():
    cluster, job_id = make_two_node_job()
    cluster, _ = request_step(make_step_request(name="one"), cluster, job_id)
    cluster, _ = request_step(make_step_request(name="two"), cluster, job_id)
    cluster, busy = request_step(make_step_request(srun_pid=9), cluster, job_id)
    assert busy == Rejected(Refusal.NODES_BUSY)

    def list_steps(step_id: int) -> list[tuple[int, str | None, int]]:
        request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job_id, step_id=step_id, step_het_comp=NO_VAL))
        response = dispatch_request(MessageType.REQUEST_JOB_STEP_INFO, request, make_step_context(cluster))[1]
        return [(info.step_id.step_id, info.name, info.state) for info in response.job_steps]

    assert list_steps(NO_VAL) == [(0xFFFFFFFB, "batch", 1), (0, "one", 1), (1, "two", 1), (0xFFFFFFFD, None, 0)]
    assert list_steps(0) == [(0, "one", 1)]
    assert list_steps(5) == []
    layout = dispatch_request(
        MessageType.REQUEST_STEP_LAYOUT, wire.StepId(job_id=job_id, step_id=0), make_step_context(cluster)
    )[1]
    assert (layout.node_list, layout.tids) == ("n1", [[0]])


def test_step_completion_is_accepted_from_nodes_and_owner():
    cluster, job_id = make_two_node_job()
    cluster, _ = request_step(make_step_request(), cluster, job_id)

    def complete_step(uid: int = 0, job: int = job_id, **fields: Any) -> Any:
        request = wire.StepComplete(step_id=wire.StepId(job_id=job, step_id=0), **fields)
        return dispatch_request(MessageType.REQUEST_STEP_COMPLETE, request, make_step_context(cluster, uid=uid))

    assert complete_step(ALICE, step_rc=1001).command.exit_status == 1001
    assert complete_step(BOB) == Rejected(Refusal.USER_ID_MISSING)
    assert complete_step(BOB, job=99) == Rejected(Refusal.INVALID_JOB_ID)

    assert complete_step(step_rc=9).command.exit_status == 9
    assert complete_step(step_rc=0xFFFFFFFE).command.exit_status == 256
    cluster = apply(cluster, complete_step().command).cluster
    assert cluster.steps[job_id].running == ()


def test_step_is_cancelled_by_id():
    cluster, job_id = make_two_node_job()
    cluster, _ = request_step(make_step_request(), cluster, job_id)
    request = wire.KillStep(step_id=wire.StepId(job_id=job_id, step_id=0, step_het_comp=NO_VAL), signal=9)
    command = dispatch_request(MessageType.REQUEST_CANCEL_JOB_STEP, request, make_step_context(cluster)).command
    assert (command.job_id, command.step_id, command.signal) == (job_id, 0, 9)


@pytest.mark.parametrize(
    "limits,refusal",
    [({"max_step_count": 1}, Refusal.STEP_LIMIT), ({"max_tasks_per_node": 1}, Refusal.BAD_TASK_COUNT), ({}, None)],
)
def test_max_step_count_and_max_tasks_per_node_are_enforced(limits, refusal):
    cluster, job_id = make_two_node_job()
    cluster, _ = request_step(make_step_request(), cluster, job_id)
    config = Config(**limits)
    _, reply = request_step(make_step_request(num_tasks=2, cpu_count=2), cluster, job_id, config=config)
    assert reply == (Rejected(refusal) if refusal else StepCreated(job_id, 1))


def test_the_time_limit_of_a_step_is_shown_and_changed():
    cluster, job_id = make_two_node_job()
    cluster, _ = request_step(make_step_request(time_limit=5), cluster, job_id)
    assert cluster.steps[job_id].running[0].spec.time_limit_min == 5
    for version, record in (
        (Version.V22_05, wire.StepUpdate(job_id=job_id, step_id=0, time_limit=7)),
        (Version.V26_05, wire.StepUpdate(step=wire.StepId(job_id=job_id, step_id=0), time_limit=8)),
    ):
        call = dispatch_request(MessageType.REQUEST_UPDATE_JOB_STEP, record, make_step_context(cluster, version))
        cluster = apply(cluster, call.command).cluster
        request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job_id, step_id=0))
        response = dispatch_request(MessageType.REQUEST_JOB_STEP_INFO, request, make_step_context(cluster))[1]
        assert [info.time_limit for info in response.job_steps] == [record.time_limit]


@pytest.mark.parametrize("version", (Version.V22_05, Version.V24_11, Version.V26_05))
def test_sbcast_credential_covers_nodes_of_job_or_step(version):
    cluster, job_id = make_two_node_job()
    cluster, _ = request_step(make_step_request(), cluster, job_id)

    def request_sbcast_credential(step_id: int, job: int = job_id, uid: int = ALICE) -> Any:
        record = wire.SelectedStep(step_id=wire.StepId(job_id=job, step_id=step_id, step_het_comp=NO_VAL))
        return dispatch_request(MessageType.REQUEST_JOB_SBCAST_CRED, record, make_step_context(cluster, version, uid))

    for step_id, nodes in ((NO_VAL, "n[1-2]"), (0, "n1")):
        response = request_sbcast_credential(step_id)[1]
        decoded = unpack(wire.JobSbcastCred, pack(response, version), version)
        assert verify_sbcast_signature(decoded.sbcast_cred, version, KEY, NOW_S).uid == 0
        assert (decoded.node_list, decoded.sbcast_cred.nodes) == (nodes, nodes)
        assert decoded.sbcast_cred.expiration == cluster.jobs[job_id].end_s
    assert (
        request_sbcast_credential(7) == request_sbcast_credential(0, job=99) == rc_response(Errno.ESLURM_INVALID_JOB_ID)
    )
    assert request_sbcast_credential(0, uid=BOB) == rc_response(Errno.ESLURM_USER_ID_MISSING)
    cluster = cluster.with_(jobs=cluster.jobs.set(job_id, cluster.jobs[job_id].with_(state=JobState.SUSPENDED)))
    assert request_sbcast_credential(NO_VAL)[1].node_list == "n[1-2]"


def test_prolog_flag_contain_adds_extern_step():
    cluster, job_id = make_two_node_job()
    everything = wire.StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    config = Config(prolog_flags=frozenset({"alloc", "contain"}))
    contain_context = make_step_context(cluster, config=config)
    response = dispatch_request(
        MessageType.REQUEST_JOB_STEP_INFO, wire.StepInfoRequest(step_id=everything), contain_context
    )[1]
    assert [(info.name, info.nodes, info.num_tasks) for info in response.job_steps] == [
        ("extern", "n[1-2]", 2),
        ("batch", "n1", 1),
    ]
    extern = wire.StepId(job_id=job_id, step_id=EXTERN_STEP)
    assert dispatch_request(MessageType.REQUEST_STEP_LAYOUT, extern, contain_context)[1].tids == [[0], [1]]


def test_extern_step_alone_does_not_prove_batch_script_is_running():
    cluster, job_id = make_two_node_job()
    cluster = cluster.with_(jobs=cluster.jobs.set(job_id, cluster.jobs[job_id].with_(launch="sent")))
    steps = [wire.StepId(job_id=job_id, step_id=EXTERN_STEP)]
    calls = (
        reports.register(wire.NodeRegistration(node_name=name, step_id=steps), make_step_context(cluster))
        for name in ("n1", "n2")
    )
    assert [call.command.jobs for call in calls] == [(), (job_id,)]


def test_external_launcher_step_uses_no_resources():
    cluster, job_id = make_two_node_job()
    whole_job_request = decode_hex_frame(load_step_recordings()["22.05"][0][0])[2]
    for flags in (9, 9 | StepFlag.EXT_LAUNCHER):
        cluster, reply = request_step(msgspec.structs.replace(whole_job_request, flags=flags), cluster, job_id)
        assert isinstance(reply, StepCreated)
    request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job_id, step_id=1))
    (info,) = dispatch_request(MessageType.REQUEST_JOB_STEP_INFO, request, make_step_context(cluster))[1].job_steps
    assert (info.num_cpus, info.tres_fmt_alloc_str, info.nodes) == (0, None, "n[1-2]")


@pytest.mark.parametrize(
    ("version", "task", "expected"), [(Version.V24_11, 0, 0), (Version.V24_11, NO_VAL, 1), (Version.V22_05, 0, 1)]
)
def test_step_is_created_in_requested_array_task_including_0(version, task, expected):
    world = World()
    array = world.submit(array="0-1")
    world.schedule()
    record = wire.StepCreateRequest(step_id=wire.StepId(job_id=array), array_task_id=task)
    assert steps._find_job(record, world.cluster, version).array.task_id == expected


@pytest.mark.parametrize(
    ("task", "expected"),
    [(0, 0), (1, 1), (NO_VAL, "ESLURM_JOB_PENDING"), (4, "ESLURM_JOB_PENDING"), (9, "ESLURM_INVALID_JOB_ID")],
)
def test_newest_srun_selects_array_task_through_step_id_field(task, expected):
    world = World()
    array = world.submit(array="0-4%2")
    world.schedule()
    request = wire.AllocationInfoRequest(step_id=wire.StepId(0, array, task, NO_VAL))
    _, response = dispatch_request(
        MessageType.REQUEST_HET_JOB_ALLOC_INFO, request, make_step_context(world.cluster, Version.V26_05)
    )
    is_found = isinstance(response, wire.AllocationList)
    assert (
        world.job(response.msg[0].job_id).array.task_id if is_found else Errno(response.return_code).name
    ) == expected


@pytest.mark.parametrize(("relative", "first_node"), [(0, 0), (1, 1), (NO_VAL16, None)])
def test_relative_0_is_not_the_same_as_none(relative, first_node):
    cluster, _ = make_two_node_job()
    assert (
        steps._build_step_spec(make_step_request(relative=relative), make_step_context(cluster)).first_node
        == first_node
    )


@pytest.mark.parametrize("excluded", ["n9", "n1,n9", "n1.example.org", "n[1-"])
def test_step_excluding_unknown_node_is_rejected(excluded):
    _, reply = request_step(make_step_request(exc_nodes=excluded), *make_two_node_job())
    assert reply == Rejected(Refusal.INVALID_NODE_NAME)


def test_a_step_may_exclude_a_node_outside_its_job():
    _, reply = request_step(make_step_request(exc_nodes="n4"), *make_two_node_job())
    assert isinstance(reply, StepCreated)


def test_newest_srun_may_exclude_unknown_node():
    _, reply = request_step(make_step_request(exc_nodes="n9"), *make_two_node_job(), version=Version.V26_05)
    assert isinstance(reply, StepCreated)


def test_srun_joins_hetjob_only_through_its_leader():
    world = World()
    components = world.submit(), world.submit()
    world.schedule()
    cluster = world.cluster
    for job_id in components:
        cluster = cluster.with_(jobs=cluster.jobs.set(job_id, world.job(job_id).with_(het_components=components)))
    msg_type = MessageType.REQUEST_HET_JOB_ALLOC_INFO
    first, second = (
        dispatch_request(msg_type, wire.AllocationInfoRequest(job_id), make_step_context(cluster))
        for job_id in components
    )
    assert (len(first[1].msg), second) == (2, rc_response(Errno.ESLURM_NOT_HET_JOB_LEADER))
