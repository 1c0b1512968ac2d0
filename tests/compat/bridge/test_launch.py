"""Launch, signal and termination RPCs must match those that a real slurmctld sent for the same job."""

import itertools

import pytest

from flurm.bridge.context import Context
from flurm.bridge.info.steps import step_layout
from flurm.bridge.jobs import steps
from flurm.bridge.nodes import control_messages, launch
from flurm.config.records import Config
from flurm.core.effects import SignalJob
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Allocation, ArrayTask, Job, JobSpec, NodeShare, Script
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.resources import Resources
from flurm.node.launch.from_wire import launch_spec
from flurm.slurm import name_service
from flurm.slurm.launch import return_codes
from flurm.slurm.sanitize import sanitize_record
from protocol.codec import decode_body, encode_body
from protocol.constants import EXTERN_STEP, NO_VAL, MessageType
from protocol.errno import Errno
from protocol.hostlist import expand
from protocol.messages import (
    AllocationInfoRequest,
    JobDescription,
    ReturnCode,
    ReturnCodeText,
    StepCreateRequest,
    StepId,
    UserIdentity,
)
from protocol.versions import Version, by_name
from tests.support.bridge.request_helpers import (
    ALICE,
    CONFIG,
    VERSIONS,
    FakeBlobStore,
    dispatch_request,
    make_job_description,
    make_recorded_cluster,
    make_request_context,
    recorded_message,
    recorded_messages,
)
from tests.support.core.configured_site import load_config

LAUNCH = MessageType.REQUEST_BATCH_JOB_LAUNCH
CASES = [
    (release, step)
    for release in ("22.05", "24.11")
    for step in ("sbatch-plain", "sbatch-wrap", "sbatch-many-options", "sbatch-array")
    if (release, step) != ("24.11", "sbatch-many-options")
]


@pytest.fixture(autouse=True)
def fake_alice_identity(monkeypatch):
    identity = UserIdentity(
        uid=ALICE, gid=ALICE, pw_name="alice", pw_gecos="", pw_dir="/home/alice", pw_shell="/bin/sh", gids=[ALICE]
    )
    monkeypatch.setattr(name_service, "identity_of", lambda uid, gid: identity)


def rebuild_recorded_job(release, step, credential, blobs, array=None) -> Job:
    """Rebuild a job that real Slurm launched from its recorded submission and its credential's cores."""
    record = recorded_message(release, step, "REQUEST_SUBMIT_BATCH_JOB")
    call = dispatch_request(
        MessageType.REQUEST_SUBMIT_BATCH_JOB, record, make_request_context(release=release, blobs=blobs)
    )
    spec = call.command.spec.with_(account="proj1", qos="normal")
    if spec.memory_per_node_mib is None:
        spec = spec.with_(memory_per_cpu_mib=50)
    names = expand(credential.job_hostlist)
    cpus = list(
        itertools.chain(*([n] * k for n, k in zip(credential.cpu_array, credential.cpu_array_reps, strict=True)))
    )
    cores = credential.job_core_bitmap.mask
    shares = tuple(
        NodeShare(
            node=int(name[1:]) - 1,
            cores=cores >> 4 * index & 0xF,
            held=Resources(cpus[index], credential.job_mem_alloc[0] if credential.job_mem_alloc else 0),
        )
        for index, name in enumerate(names)
    )
    return Job(
        id=credential.step_id.job_id, spec=spec, script=call.command.script, state=JobState.RUNNING,
        partition=credential.job_partition,
        allocation=Allocation(shares), node_names=tuple(names), array=array, time_limit_min=5,
        start_s=credential.job_start_time, end_s=credential.job_end_time,
    )  # fmt: skip


def build_launch_request(job, blobs, version, now_s=0):
    """Return the job's batch launch request as a node of protocol `version` would decode it."""
    cluster = make_recorded_cluster()
    site = cluster.with_(settings=cluster.settings.with_(has_lab_defaults=False))
    record = launch.batch_launch(job, site, version=version, blobs=blobs, config=CONFIG, signer=None, now_s=now_s)
    return decode_body(LAUNCH, encode_body(LAUNCH, record, version), version)


@pytest.mark.parametrize(("release", "step"), CASES)
def test_batch_launch_matches_slurmctld(release, step):
    reference, blobs = recorded_message(release, step, "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    array = None
    if reference.array_job_id:
        array = ArrayTask(job_id=reference.array_job_id, task_id=reference.array_task_id, count=4, lowest=0, highest=3)
    credential = reference.cred.credential
    actual = build_launch_request(
        rebuild_recorded_job(release, step, credential, blobs, array), blobs, VERSIONS[release], credential.ctime
    )
    credential.job_gres_list = []
    assert actual == reference


@pytest.mark.parametrize(("release", "step"), CASES)
def test_prolog_credential_is_for_extern_step_on_all_job_nodes(release, step):
    reference, blobs, version = (
        recorded_message(release, step, "REQUEST_BATCH_JOB_LAUNCH"),
        FakeBlobStore(),
        VERSIONS[release],
    )
    batch = reference.cred.credential
    record = launch.prolog_launch(
        rebuild_recorded_job(release, step, batch, blobs),
        make_recorded_cluster(),
        version=version,
        config=Config(),
        signer=None,
        now_s=batch.ctime,
    )
    message = MessageType.REQUEST_LAUNCH_PROLOG
    actual = decode_body(message, encode_body(message, record, version), version)
    credential = actual.slurm_cred.credential
    assert (actual.uid, actual.nodes, actual.work_dir) == (
        batch.uid or batch.id.uid,
        reference.nodes,
        reference.work_dir,
    )
    assert (credential.step_id.step_id, credential.step_hostlist) == (EXTERN_STEP, batch.job_hostlist)
    assert sum(credential.job_mem_alloc_rep_count) == credential.job_nhosts == batch.job_nhosts
    assert credential.job_core_bitmap == credential.step_core_bitmap == batch.job_core_bitmap


@pytest.mark.parametrize(("release", "step"), [case for case in CASES if case[1] in ("sbatch-plain", "sbatch-wrap")])
def test_termination_matches_slurmctld(release, step):
    state = make_recorded_cluster()
    for node, reference in recorded_messages(release, step, "REQUEST_TERMINATE_JOB"):
        job = rebuild_recorded_job(release, step, reference.slurm_cred.credential, FakeBlobStore())
        job = job.with_(state=JobState.COMPLETED, start_s=reference.start_time, end_s=reference.time)
        version = VERSIONS[release]
        msg_type, record = control_messages.build_termination(
            job.id, job, state.nodes[node], version=version, now_s=reference.time, cluster=state
        )
        assert msg_type == MessageType.REQUEST_TERMINATE_JOB
        assert decode_body(msg_type, encode_body(msg_type, record, version), version) == reference


@pytest.mark.parametrize("version", list(Version))
def test_launch_and_termination_encode_for_every_version(version):
    reference, blobs, state = (
        recorded_message("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH"),
        FakeBlobStore(),
        make_recorded_cluster(),
    )
    job = rebuild_recorded_job("22.05", "sbatch-wrap", reference.cred.credential, blobs)
    actual = build_launch_request(job, blobs, version)
    assert (actual.script, actual.nodes, actual.cred_version) == (reference.script, "n[1-2]", version)
    assert actual.cred.credential.job_core_bitmap == reference.cred.credential.job_core_bitmap
    for known_job in (job, None):
        msg_type, record = control_messages.build_termination(
            7, known_job, state.nodes["n1"], version=version, now_s=1, cluster=state
        )
        assert decode_body(msg_type, encode_body(msg_type, record, version), version).step_id.job_id == 7


def test_array_task_receives_array_variables():
    reference, blobs = recorded_message("22.05", "sbatch-array", "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    array = ArrayTask(job_id=40, task_id=7, count=3, lowest=1, highest=7, step=3)
    actual = build_launch_request(
        rebuild_recorded_job("22.05", "sbatch-array", reference.cred.credential, blobs, array), blobs, 0x2600
    )
    assert (actual.array_job_id, actual.array_task_id) == (40, 7)
    assert actual.environment[-4:] == [
        "SLURM_ARRAY_TASK_COUNT=3", "SLURM_ARRAY_TASK_MIN=1", "SLURM_ARRAY_TASK_MAX=7", "SLURM_ARRAY_TASK_STEP=3",
    ]  # fmt: skip


@pytest.mark.parametrize("submitted", [[], ["SLURM_NTASKS=4", "SLURM_NPROCS=4"]])
def test_ntasks_variables_are_set_once_with_ntasks_per_node(submitted):
    reference, blobs = recorded_message("24.11", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    job = rebuild_recorded_job("24.11", "sbatch-plain", reference.cred.credential, blobs)
    (environment,) = blobs.put_many(["\0".join(submitted).encode()])
    spec, script = job.spec.with_(ntasks_per_node=2, num_tasks=4), job.script.with_(environment_digest=environment)
    actual = build_launch_request(job.with_(spec=spec, script=script), blobs, 0x2A00)
    variables = [item for item in actual.environment if item.startswith(("SLURM_NTASKS=", "SLURM_NPROCS="))]
    assert variables == ["SLURM_NTASKS=4", "SLURM_NPROCS=4"]


@pytest.mark.parametrize(("fields", "expected"), [
    ({}, []),
    ({"cpu_freq_min": 0x80000001, "cpu_freq_max": 0x80000003, "cpu_freq_governor": 0x84000000},
     ["SLURM_CPU_FREQ_REQ=Low-High:OnDemand"]),
    ({"cpu_freq_max": 2400000}, ["SLURM_CPU_FREQ_REQ=2400000"]),
    ({"cpu_freq_governor": 0x82000000}, ["SLURM_CPU_FREQ_REQ=Performance"]),
    ({"cpu_freq_max": 0x80000001, "cpu_freq_governor": 0x80800000}, ["SLURM_CPU_FREQ_REQ=Low"]),
    ({"network": "no_vni"}, ["SLURM_NETWORK=no_vni"]),
    ({"profile": 6}, ["SLURM_PROFILE=Energy,Task"]),
    ({"profile": 1}, ["SLURM_PROFILE=None"]),
    ({"acctg_freq": "task=7"}, ["SLURM_ACCTG_FREQ=task=7"]),
])  # fmt: skip
def test_launch_exports_options_that_newer_sbatch_omits(fields, expected):
    reference, blobs = recorded_message("22.05", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    job = rebuild_recorded_job("22.05", "sbatch-plain", reference.cred.credential, blobs)
    actual, plain = (
        build_launch_request(variant, blobs, 0x2600) for variant in (job.with_(spec=job.spec.with_(**fields)), job)
    )
    assert sorted({*actual.environment} - {*plain.environment}) == expected


def test_job_options_override_inherited_environment():
    reference, blobs = recorded_message("24.11", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    job = rebuild_recorded_job("24.11", "sbatch-plain", reference.cred.credential, blobs)
    (environment,) = blobs.put_many([b"SLURM_ACCTG_FREQ=task=7"])
    spec, script = job.spec.with_(acctg_freq="task=9"), job.script.with_(environment_digest=environment)
    actual = build_launch_request(job.with_(spec=spec, script=script), blobs, 0x2A00)
    assert [item for item in actual.environment if "ACCTG_FREQ" in item] == ["SLURM_ACCTG_FREQ=task=9"]


@pytest.mark.parametrize(("open_mode", "expected"), [(0, []), (1, ["SLURM_OPEN_MODE=a"]), (2, ["SLURM_OPEN_MODE=t"])])
def test_launch_exports_open_mode(open_mode, expected):
    reference, blobs = recorded_message("22.05", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    job = rebuild_recorded_job("22.05", "sbatch-plain", reference.cred.credential, blobs)
    actual = build_launch_request(job.with_(spec=job.spec.with_(open_mode=open_mode)), blobs, 0x2600)
    assert [item for item in actual.environment if item.startswith("SLURM_OPEN_MODE=")] == expected


@pytest.mark.keys("TaskPluginParam", "TaskPluginParam.OOMKillStep")
@pytest.mark.parametrize(
    ("plugin_param", "requested", "expected"),
    [("None", None, 0), ("None", 1, 1), ("OOMKillStep", None, 1), ("OOMKillStep", 0, 0)],
)
def test_launch_exports_oom_kill_step(plugin_param, requested, expected):
    reference, blobs = recorded_message("24.11", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    job, config = (
        rebuild_recorded_job("24.11", "sbatch-wrap", reference.cred.credential, blobs),
        load_config(f"TaskPluginParam={plugin_param}"),
    )
    job = job.with_(spec=job.spec.with_(oom_kill_step=requested))
    record = launch.batch_launch(
        job, make_recorded_cluster(), version=Version.V24_11, blobs=blobs, config=config, signer=None, now_s=0
    )
    assert launch_spec(record).environment[-1] == f"SLURM_OOM_KILL_STEP={expected}"


@pytest.mark.parametrize(
    "job",
    [Job(7, JobSpec(num_tasks=2), het_components=(7, 8)), Job(7, JobSpec(num_tasks=2, tres_per_task="gres/gpu=1"))],
    ids=["of a part", "that follow from GPUs"],
)
def test_launch_exports_ntasks_that_sbatch_omits(job):
    assert {"SLURM_NTASKS=2", "SLURM_NPROCS=2"} < {*launch._batch_environment(job, FakeBlobStore(), 0)}


def test_current_job_name_overrides_inherited_variable():
    blobs = FakeBlobStore()
    record = make_job_description(name="inner", environment=["SLURM_JOB_NAME=outer"])
    command = dispatch_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, make_request_context(blobs=blobs)).command
    assert launch._batch_environment(Job(7, command.spec, command.script), blobs, 0) == ["SLURM_JOB_NAME=inner"]


@pytest.mark.parametrize("inherited", [[], ["SLURM_TASKS_PER_NODE=9"]])
def test_launch_exports_tasks_per_node_for_newer_slurmd(inherited):
    reference, blobs = recorded_message("22.05", "sbatch-many-options", "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    job = rebuild_recorded_job("22.05", "sbatch-many-options", reference.cred.credential, blobs)
    record = make_job_description(environment=["A=1", *inherited])
    script = dispatch_request(
        MessageType.REQUEST_SUBMIT_BATCH_JOB, record, make_request_context(blobs=blobs)
    ).command.script
    job = job.with_(script=script, spec=job.spec.with_(num_tasks=3, cpus_per_task=1, ntasks_per_node=None))
    environment = build_launch_request(job, blobs, Version.V26_05).environment
    assert [variable for variable in environment if "TASKS_PER_NODE" in variable] == ["SLURM_TASKS_PER_NODE=2,1"]


def test_unknown_job_is_aborted():
    msg_type, record = control_messages.build_termination(
        9, None, make_recorded_cluster().nodes["n2"], version=0x2600, now_s=5
    )
    assert (msg_type, record.step_id.job_id, record.nodes) == (MessageType.REQUEST_ABORT_JOB, 9, "n2")


@pytest.mark.parametrize(
    ("state", "msg_type", "sent_state"),
    [
        (JobState.TIMEOUT, MessageType.REQUEST_KILL_TIMELIMIT, 0x8006),
        (JobState.CANCELLED, MessageType.REQUEST_TERMINATE_JOB, 0x8004),
        (JobState.PENDING, MessageType.REQUEST_TERMINATE_JOB, 0x8400),
    ],
)
def test_termination_carries_final_job_state(state, msg_type, sent_state):
    reference = recorded_message("22.05", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH")
    job = rebuild_recorded_job("22.05", "sbatch-plain", reference.cred.credential, FakeBlobStore()).with_(state=state)
    actual_type, record = control_messages.build_termination(
        job.id, job, make_recorded_cluster().nodes["n1"], version=0x2600, now_s=5
    )
    assert (actual_type, record.job_state) == (msg_type, sent_state)


@pytest.mark.parametrize(
    ("code", "error", "retry", "drains"),
    [
        (0, False, False, False),
        (Errno.ESLURM_DUPLICATE_JOB_ID, False, False, False),
        (11, True, True, False),
        (Errno.SLURM_COMMUNICATIONS_SEND_ERROR, True, True, False),
        (Errno.ESLURMD_CREDENTIAL_REVOKED, True, True, False),
        (Errno.ESLURMD_INVALID_JOB_CREDENTIAL, True, False, False),
        (Errno.ESLURMD_CREATE_BATCH_DIR_ERROR, True, False, True),
        (Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR, True, False, True),
    ],
)
def test_launch_response_is_classified_by_return_code(code, error, retry, drains):
    outcome = return_codes.parse_launch_response(MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=code))
    assert (outcome.error is not None, outcome.retry, outcome.drains) == (error, retry, drains)
    assert (
        return_codes.parse_launch_response(MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(return_code=code))
        == outcome
    )


def test_unexpected_launch_response_is_retried():
    assert return_codes.parse_launch_response(MessageType.RESPONSE_PING_SLURMD, None).retry


def test_already_complete_response_is_recognized():
    rc = MessageType.RESPONSE_SLURM_RC
    assert return_codes.is_already_complete(rc, ReturnCode(return_code=Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE))
    assert not return_codes.is_already_complete(rc, ReturnCode())
    assert not return_codes.is_already_complete(rc, None)


def test_signal_requests_match_slurmctld():
    reference = recorded_message("22.05", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH")
    job = rebuild_recorded_job("22.05", "sbatch-plain", reference.cred.credential, FakeBlobStore()).with_(id=18)
    to_steps = control_messages.build_signal(job, SignalJob(18, ("n1",), 18), version=0x2600)
    to_batch = control_messages.build_signal(job, SignalJob(18, ("n1",), 18, batch_only=True), version=0x2600)
    assert to_steps == recorded_message("22.05", "scancel-signal", "REQUEST_SIGNAL_TASKS")
    assert to_batch == recorded_message("22.05", "scancel-batch-signal", "REQUEST_SIGNAL_TASKS")
    assert control_messages.build_signal(job, SignalJob(18, ("n1",), 15, whole_job=True), version=0x2600).flags == 8


def test_current_job_size_overrides_variables_from_sbatch():
    blobs = FakeBlobStore()
    submitted_env = "SLURM_NTASKS=6 SLURM_NPROCS=6 SLURM_CPUS_PER_TASK=4 SLURM_TRES_PER_TASK=cpu=4,gres/gpu=1 NTASKS=6"
    digest, environment = blobs.put_many([b"#!/bin/sh\n", submitted_env.replace(" ", "\0").encode()])
    script = Script(digest=digest, environment_digest=environment)
    allocation = Allocation((NodeShare(0, 0xF, Resources(4, 100)),))
    spec = JobSpec(ALICE, ALICE, num_tasks=2, cpus_per_task=2)
    job = Job(1, spec, script, JobState.RUNNING, partition="debug", allocation=allocation, node_names=("n1",))
    variables = build_launch_request(job, blobs, Version.V24_11).environment
    assert " ".join(variables[:5]) == submitted_env.replace("S=6", "S=2", 2).replace("=4", "=2")


def test_non_utf8_paths_and_arguments_reach_node_unchanged():
    reference, blobs = recorded_message("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH"), FakeBlobStore()
    paths = {"work_dir": "/gr\udcfcn", "std_in": "\udce4", "std_out": "\u00e4\udcff", "std_err": "\udc80"}
    record = JobDescription(**paths, argv=["\udcfe"])
    sanitize_record(record)
    sanitize_record(record)  # A second time, as after a job_submit hook.
    job = rebuild_recorded_job("22.05", "sbatch-wrap", reference.cred.credential, blobs)
    script = job.script.with_(argv=tuple(record.argv), **{name: getattr(record, name) for name in paths})
    actual = build_launch_request(job.with_(script=script), blobs, Version.V24_11)
    assert ({name: getattr(actual, name) for name in paths}, actual.argv) == (paths, ["\udcfe"])


@pytest.mark.parametrize(
    ("submitter", "client", "expected"),
    [("22.05", "26.05", "26.05"), ("24.11", "26.05", "24.11"), ("26.05", "25.11", "25.11")],
)
def test_start_protocol_version_is_supported_by_requesting_client(submitter, client, expected):
    reference = recorded_message("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH")
    job = rebuild_recorded_job("22.05", "sbatch-wrap", reference.cred.credential, FakeBlobStore())
    job = job.with_(spec=job.spec.with_(protocol_version=by_name(submitter)), state=JobState.RUNNING)
    state = make_recorded_cluster()
    request_context = Context(state.with_(jobs=state.jobs.set(job.id, job)), by_name(client), ALICE, ALICE, 1, CONFIG)
    request = AllocationInfoRequest(job.id)
    _, single = dispatch_request(MessageType.REQUEST_JOB_ALLOCATION_INFO, request, request_context)
    _, components = dispatch_request(MessageType.REQUEST_HET_JOB_ALLOC_INFO, request, request_context)
    layout = step_layout(state, job, EXTERN_STEP, by_name(client))
    assert {response.start_protocol_ver for response in (single, *components.msg, layout)} == {by_name(expected)}


@pytest.mark.parametrize(
    ("daemon", "is_flurm", "expected"), [("24.11", False, "24.11"), ("24.11", True, "26.05"), ("22.05", False, "26.05")]
)
def test_srun_uses_oldest_slurmd_version_if_it_supports_it(daemon, is_flurm, expected):
    reference = recorded_message("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH")
    job, state = (
        rebuild_recorded_job("22.05", "sbatch-wrap", reference.cred.credential, FakeBlobStore()),
        make_recorded_cluster(),
    )
    job = job.with_(spec=job.spec.with_(protocol_version=Version.V26_05), state=JobState.RUNNING)
    facts = NodeFacts(protocol_version=by_name(daemon), is_flurm=is_flurm)
    node = state.nodes[job.node_names[0]].with_(facts=facts)
    state = state.with_(jobs=state.jobs.set(job.id, job), nodes=state.nodes.set(node.name, node))
    request_context = Context(state, Version.V26_05, ALICE, ALICE, 1, CONFIG)
    _, response = dispatch_request(
        MessageType.REQUEST_JOB_ALLOCATION_INFO, AllocationInfoRequest(job.id), request_context
    )
    assert response.start_protocol_ver == by_name(expected)


@pytest.mark.parametrize(
    ("srun", "daemon", "is_flurm", "is_rejected"),
    [("24.11", "22.05", False, True), ("24.11", "23.02", False, False), ("26.05", "22.05", True, False)],
)
def test_step_is_rejected_if_srun_is_too_new_for_slurmd(srun, daemon, is_flurm, is_rejected):
    reference = recorded_message("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH")
    job, state = (
        rebuild_recorded_job("22.05", "sbatch-wrap", reference.cred.credential, FakeBlobStore()),
        make_recorded_cluster(),
    )
    node = state.nodes[job.node_names[0]].with_(facts=NodeFacts(protocol_version=by_name(daemon), is_flurm=is_flurm))
    state = state.with_(jobs=state.jobs.set(job.id, job), nodes=state.nodes.set(node.name, node))
    request = StepCreateRequest(step_id=StepId(0, job.id, NO_VAL, NO_VAL), min_nodes=len(job.node_names))
    response = steps.create(request, Context(state, by_name(srun), ALICE, ALICE, 1, CONFIG))
    assert (f"srun {srun} is too new for slurmd {daemon} on {node.name}" in repr(response)) == is_rejected
