"""What nodes are told of a job is what a real controller told them of the same job."""

import itertools

import pytest

from flurm.bridge import users
from flurm.bridge.context import Context
from flurm.bridge.jobs import steps
from flurm.bridge.nodes import answers, launch, orders
from flurm.bridge.readable import make_readable
from flurm.bridge.shown.steps import step_layout
from flurm.config.records import Config
from flurm.core.effects import SignalJob
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Allocation, ArrayTask, Job, JobSpec, NodeShare, Script
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.resources import Resources
from flurm.node.from_wire import launch_spec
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
from tests.bridge.sent import ALICE, CONFIG, VERSIONS, Blobs, all_sent, ask, cluster, context, description, sent
from tests.core.site import configured

LAUNCH = MessageType.REQUEST_BATCH_JOB_LAUNCH
CASES = [
    (release, step)
    for release in ("22.05", "24.11")
    for step in ("sbatch-plain", "sbatch-wrap", "sbatch-many-options", "sbatch-array")
    if (release, step) != ("24.11", "sbatch-many-options")
]


@pytest.fixture(autouse=True)
def alice(monkeypatch):
    identity = UserIdentity(
        uid=ALICE, gid=ALICE, pw_name="alice", pw_gecos="", pw_dir="/home/alice", pw_shell="/bin/sh", gids=[ALICE]
    )
    monkeypatch.setattr(users, "identity_of", lambda uid, gid: identity)


def job_of(release, step, credential, blobs, array=None) -> Job:
    """The job that a real controller launched: as it was submitted, on the cores of its credential."""
    record = sent(release, step, "REQUEST_SUBMIT_BATCH_JOB")
    call = ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, context(release=release, blobs=blobs))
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
            cores=cores >> 4 * place & 0xF,
            held=Resources(cpus[place], credential.job_mem_alloc[0] if credential.job_mem_alloc else 0),
        )
        for place, name in enumerate(names)
    )
    return Job(
        id=credential.step_id.job_id, spec=spec, script=call.command.script, state=JobState.RUNNING,
        partition=credential.job_partition,
        allocation=Allocation(shares), node_names=tuple(names), array=array, time_limit_min=5,
        start_s=credential.job_start_time, end_s=credential.job_end_time,
    )  # fmt: skip


def launched(job, blobs, version, now_s=0):
    record = launch.batch_launch(job, cluster(), version=version, blobs=blobs, config=CONFIG, signer=None, now_s=now_s)
    return decode_body(LAUNCH, encode_body(LAUNCH, record, version), version)


@pytest.mark.parametrize(("release", "step"), CASES)
def test_a_batch_launch_is_what_a_real_controller_sent(release, step):
    theirs, blobs = sent(release, step, "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    array = None
    if theirs.array_job_id:
        array = ArrayTask(job_id=theirs.array_job_id, task_id=theirs.array_task_id, count=4, lowest=0, highest=3)
    credential = theirs.cred.credential
    ours = launched(job_of(release, step, credential, blobs, array), blobs, VERSIONS[release], credential.ctime)
    credential.job_gres_list = []
    assert ours == theirs


@pytest.mark.parametrize(("release", "step"), CASES)
def test_a_prolog_is_asked_for_with_the_jobs_credential_for_the_extern_step_on_all_its_nodes(release, step):
    theirs, blobs, version = sent(release, step, "REQUEST_BATCH_JOB_LAUNCH"), Blobs(), VERSIONS[release]
    batch = theirs.cred.credential
    record = launch.prolog_launch(
        job_of(release, step, batch, blobs), cluster(), version=version, config=Config(), signer=None, now_s=batch.ctime
    )
    message = MessageType.REQUEST_LAUNCH_PROLOG
    ours = decode_body(message, encode_body(message, record, version), version)
    credential = ours.slurm_cred.credential
    assert (ours.uid, ours.nodes, ours.work_dir) == (batch.uid or batch.id.uid, theirs.nodes, theirs.work_dir)
    assert (credential.step_id.step_id, credential.step_hostlist) == (EXTERN_STEP, batch.job_hostlist)
    assert sum(credential.job_mem_alloc_rep_count) == credential.job_nhosts == batch.job_nhosts
    assert credential.job_core_bitmap == credential.step_core_bitmap == batch.job_core_bitmap


@pytest.mark.parametrize(("release", "step"), [case for case in CASES if case[1] in ("sbatch-plain", "sbatch-wrap")])
def test_a_termination_is_what_a_real_controller_sent(release, step):
    state = cluster()
    for node, theirs in all_sent(release, step, "REQUEST_TERMINATE_JOB"):
        job = job_of(release, step, theirs.slurm_cred.credential, Blobs())
        job = job.with_(state=JobState.COMPLETED, start_s=theirs.start_time, end_s=theirs.time)
        version = VERSIONS[release]
        msg_type, record = orders.termination(
            job.id, job, state.nodes[node], version=version, now_s=theirs.time, cluster=state
        )
        assert msg_type == MessageType.REQUEST_TERMINATE_JOB
        assert decode_body(msg_type, encode_body(msg_type, record, version), version) == theirs


@pytest.mark.parametrize("version", list(Version))
def test_every_release_gets_its_launch_and_its_termination(version):
    theirs, blobs, state = sent("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH"), Blobs(), cluster()
    job = job_of("22.05", "sbatch-wrap", theirs.cred.credential, blobs)
    ours = launched(job, blobs, version)
    assert (ours.script, ours.nodes, ours.cred_version) == (theirs.script, "n[1-2]", version)
    assert ours.cred.credential.job_core_bitmap == theirs.cred.credential.job_core_bitmap
    for known in (job, None):
        msg_type, record = orders.termination(7, known, state.nodes["n1"], version=version, now_s=1, cluster=state)
        assert decode_body(msg_type, encode_body(msg_type, record, version), version).step_id.job_id == 7


def test_a_job_of_an_array_knows_the_array():
    theirs, blobs = sent("22.05", "sbatch-array", "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    array = ArrayTask(job_id=40, task_id=7, count=3, lowest=1, highest=7, step=3)
    ours = launched(job_of("22.05", "sbatch-array", theirs.cred.credential, blobs, array), blobs, 0x2600)
    assert (ours.array_job_id, ours.array_task_id) == (40, 7)
    assert ours.environment[-4:] == [
        "SLURM_ARRAY_TASK_COUNT=3", "SLURM_ARRAY_TASK_MIN=1", "SLURM_ARRAY_TASK_MAX=7", "SLURM_ARRAY_TASK_STEP=3",
    ]  # fmt: skip


@pytest.mark.parametrize("submitted", [[], ["SLURM_NTASKS=4", "SLURM_NPROCS=4"]])
def test_a_job_of_so_many_tasks_per_node_is_told_their_number_once(submitted):
    theirs, blobs = sent("24.11", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    job = job_of("24.11", "sbatch-plain", theirs.cred.credential, blobs)
    (environment,) = blobs.put_many(["\0".join(submitted).encode()])
    spec, script = job.spec.with_(ntasks_per_node=2, num_tasks=4), job.script.with_(environment_digest=environment)
    ours = launched(job.with_(spec=spec, script=script), blobs, 0x2A00)
    told = [item for item in ours.environment if item.startswith(("SLURM_NTASKS=", "SLURM_NPROCS="))]
    assert told == ["SLURM_NTASKS=4", "SLURM_NPROCS=4"]


@pytest.mark.parametrize(("asked", "told"), [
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
def test_the_steps_of_a_script_inherit_what_newer_sbatch_does_not_write_down(asked, told):
    theirs, blobs = sent("22.05", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    job = job_of("22.05", "sbatch-plain", theirs.cred.credential, blobs)
    ours, plain = (launched(each, blobs, 0x2600) for each in (job.with_(spec=job.spec.with_(**asked)), job))
    assert sorted({*ours.environment} - {*plain.environment}) == told


def test_they_inherit_the_jobs_own_options_before_those_of_the_job_that_submitted_it():
    theirs, blobs = sent("24.11", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    job = job_of("24.11", "sbatch-plain", theirs.cred.credential, blobs)
    (environment,) = blobs.put_many([b"SLURM_ACCTG_FREQ=task=7"])
    spec, script = job.spec.with_(acctg_freq="task=9"), job.script.with_(environment_digest=environment)
    ours = launched(job.with_(spec=spec, script=script), blobs, 0x2A00)
    assert [item for item in ours.environment if "ACCTG_FREQ" in item] == ["SLURM_ACCTG_FREQ=task=9"]


@pytest.mark.parametrize(("open_mode", "told"), [(0, []), (1, ["SLURM_OPEN_MODE=a"]), (2, ["SLURM_OPEN_MODE=t"])])
def test_a_script_is_told_how_its_output_is_opened_where_its_client_did_not(open_mode, told):
    theirs, blobs = sent("22.05", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    job = job_of("22.05", "sbatch-plain", theirs.cred.credential, blobs)
    ours = launched(job.with_(spec=job.spec.with_(open_mode=open_mode)), blobs, 0x2600)
    assert [item for item in ours.environment if item.startswith("SLURM_OPEN_MODE=")] == told


@pytest.mark.keys("TaskPluginParam", "TaskPluginParam.OOMKillStep")
@pytest.mark.parametrize(
    ("site", "asked", "told"), [("None", None, 0), ("None", 1, 1), ("OOMKillStep", None, 1), ("OOMKillStep", 0, 0)]
)
def test_a_script_is_told_whether_its_steps_are_killed_whole_for_their_memory(site, asked, told):
    theirs, blobs = sent("24.11", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    job, config = job_of("24.11", "sbatch-wrap", theirs.cred.credential, blobs), configured(f"TaskPluginParam={site}")
    job = job.with_(spec=job.spec.with_(oom_kill_step=asked))
    record = launch.batch_launch(
        job, cluster(), version=Version.V24_11, blobs=blobs, config=config, signer=None, now_s=0
    )
    assert launch_spec(record).environment[-1] == f"SLURM_OOM_KILL_STEP={told}"


@pytest.mark.parametrize(
    "job",
    [Job(7, JobSpec(num_tasks=2), parts=(7, 8)), Job(7, JobSpec(num_tasks=2, tres_per_task="gres/gpu=1"))],
    ids=["of a part", "that follow from GPUs"],
)
def test_a_script_is_told_the_tasks_that_sbatch_has_not_written_down(job):
    assert {"SLURM_NTASKS=2", "SLURM_NPROCS=2"} < {*launch._environment(job, Blobs())}


def test_a_script_is_told_the_name_that_its_job_has_now_not_one_that_came_with_the_environment():
    blobs = Blobs()
    record = description(name="inner", environment=["SLURM_JOB_NAME=outer"])
    command = ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, context(blobs=blobs)).command
    assert launch._environment(Job(7, command.spec, command.script), blobs) == ["SLURM_JOB_NAME=inner"]


@pytest.mark.parametrize("inherited", [[], ["SLURM_TASKS_PER_NODE=9"]])
def test_a_script_is_told_its_tasks_on_each_node_where_slurmd_does_not_count_them(inherited):
    theirs, blobs = sent("22.05", "sbatch-many-options", "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    job = job_of("22.05", "sbatch-many-options", theirs.cred.credential, blobs)
    record = description(environment=["A=1", *inherited])
    script = ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, context(blobs=blobs)).command.script
    job = job.with_(script=script, spec=job.spec.with_(num_tasks=3, cpus_per_task=1, ntasks_per_node=None))
    told = launched(job, blobs, Version.V26_05).environment
    assert [each for each in told if "TASKS_PER_NODE" in each] == ["SLURM_TASKS_PER_NODE=2,1"]


def test_a_job_that_nobody_knows_is_aborted():
    msg_type, record = orders.termination(9, None, cluster().nodes["n2"], version=0x2600, now_s=5)
    assert (msg_type, record.step_id.job_id, record.nodes) == (MessageType.REQUEST_ABORT_JOB, 9, "n2")


@pytest.mark.parametrize(
    ("state", "msg_type", "sent_state"),
    [
        (JobState.TIMEOUT, MessageType.REQUEST_KILL_TIMELIMIT, 0x8006),
        (JobState.CANCELLED, MessageType.REQUEST_TERMINATE_JOB, 0x8004),
        (JobState.PENDING, MessageType.REQUEST_TERMINATE_JOB, 0x8400),
    ],
)
def test_the_node_is_told_how_the_job_ended(state, msg_type, sent_state):
    theirs = sent("22.05", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH")
    job = job_of("22.05", "sbatch-plain", theirs.cred.credential, Blobs()).with_(state=state)
    found, record = orders.termination(job.id, job, cluster().nodes["n1"], version=0x2600, now_s=5)
    assert (found, record.job_state) == (msg_type, sent_state)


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
def test_a_nodes_answer_to_a_launch_is_judged(code, error, retry, drains):
    verdict = answers.verdict_of(MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=code))
    assert (verdict.error is not None, verdict.retry, verdict.drains) == (error, retry, drains)
    assert answers.verdict_of(MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(return_code=code)) == verdict


def test_an_answer_that_is_none_is_no_acceptance():
    assert answers.verdict_of(MessageType.RESPONSE_PING_SLURMD, None).retry


def test_a_node_that_has_nothing_of_the_job_says_so():
    rc = MessageType.RESPONSE_SLURM_RC
    assert answers.is_already_gone(rc, ReturnCode(return_code=Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE))
    assert not answers.is_already_gone(rc, ReturnCode())
    assert not answers.is_already_gone(rc, None)


def test_signals_go_out_as_a_real_controller_sends_them():
    theirs = sent("22.05", "sbatch-plain", "REQUEST_BATCH_JOB_LAUNCH")
    job = job_of("22.05", "sbatch-plain", theirs.cred.credential, Blobs()).with_(id=18)
    to_steps = orders.signal(job, SignalJob(18, ("n1",), 18), version=0x2600)
    to_batch = orders.signal(job, SignalJob(18, ("n1",), 18, batch_only=True), version=0x2600)
    assert to_steps == sent("22.05", "scancel-signal", "REQUEST_SIGNAL_TASKS")
    assert to_batch == sent("22.05", "scancel-batch-signal", "REQUEST_SIGNAL_TASKS")
    assert orders.signal(job, SignalJob(18, ("n1",), 15, whole_job=True), version=0x2600).flags == 8


def test_a_script_is_told_the_size_that_its_job_has_now_not_what_sbatch_wrote_down():
    blobs = Blobs()
    written = "SLURM_NTASKS=6 SLURM_NPROCS=6 SLURM_CPUS_PER_TASK=4 SLURM_TRES_PER_TASK=cpu=4,gres/gpu=1 NTASKS=6"
    digest, environment = blobs.put_many([b"#!/bin/sh\n", written.replace(" ", "\0").encode()])
    script = Script(digest=digest, environment_digest=environment)
    allocation = Allocation((NodeShare(0, 0xF, Resources(4, 100)),))
    spec = JobSpec(ALICE, ALICE, num_tasks=2, cpus_per_task=2)
    job = Job(1, spec, script, JobState.RUNNING, partition="debug", allocation=allocation, node_names=("n1",))
    told = launched(job, blobs, Version.V24_11).environment
    assert " ".join(told[:5]) == written.replace("S=6", "S=2", 2).replace("=4", "=2")


def test_paths_and_arguments_that_are_no_utf8_reach_the_node_as_they_came():
    theirs, blobs = sent("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH"), Blobs()
    given = {"work_dir": "/gr\udcfcn", "std_in": "\udce4", "std_out": "\u00e4\udcff", "std_err": "\udc80"}
    record = JobDescription(**given, argv=["\udcfe"])
    make_readable(record)
    make_readable(record)  # as behind a hook
    job = job_of("22.05", "sbatch-wrap", theirs.cred.credential, blobs)
    script = job.script.with_(argv=tuple(record.argv), **{name: getattr(record, name) for name in given})
    ours = launched(job.with_(script=script), blobs, Version.V24_11)
    assert ({name: getattr(ours, name) for name in given}, ours.argv) == (given, ["\udcfe"])


@pytest.mark.parametrize(
    ("submitter", "asker", "told"),
    [("22.05", "26.05", "26.05"), ("24.11", "26.05", "24.11"), ("26.05", "25.11", "25.11")],
)
def test_who_asks_about_a_job_of_another_release_is_told_a_version_that_he_speaks(submitter, asker, told):
    theirs = sent("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH")
    job = job_of("22.05", "sbatch-wrap", theirs.cred.credential, Blobs())
    job = job.with_(spec=job.spec.with_(protocol_version=by_name(submitter)), state=JobState.RUNNING)
    state = cluster()
    asking = Context(state.with_(jobs=state.jobs.set(job.id, job)), by_name(asker), ALICE, ALICE, 1, CONFIG)
    question = AllocationInfoRequest(job.id)
    _, alone = ask(MessageType.REQUEST_JOB_ALLOCATION_INFO, question, asking)
    _, parts = ask(MessageType.REQUEST_HET_JOB_ALLOC_INFO, question, asking)
    layout = step_layout(state, job, EXTERN_STEP, by_name(asker))
    assert {each.start_protocol_ver for each in (alone, *parts.msg, layout)} == {by_name(told)}


@pytest.mark.parametrize(
    ("daemon", "is_flurm", "told"), [("24.11", False, "24.11"), ("24.11", True, "26.05"), ("22.05", False, "26.05")]
)
def test_a_new_srun_is_told_to_speak_as_the_oldest_slurmd_of_its_job_where_it_can(daemon, is_flurm, told):
    theirs = sent("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH")
    job, state = job_of("22.05", "sbatch-wrap", theirs.cred.credential, Blobs()), cluster()
    job = job.with_(spec=job.spec.with_(protocol_version=Version.V26_05), state=JobState.RUNNING)
    facts = NodeFacts(protocol_version=by_name(daemon), is_flurm=is_flurm)
    node = state.nodes[job.node_names[0]].with_(facts=facts)
    state = state.with_(jobs=state.jobs.set(job.id, job), nodes=state.nodes.set(node.name, node))
    asking = Context(state, Version.V26_05, ALICE, ALICE, 1, CONFIG)
    _, given = ask(MessageType.REQUEST_JOB_ALLOCATION_INFO, AllocationInfoRequest(job.id), asking)
    assert given.start_protocol_ver == by_name(told)


@pytest.mark.parametrize(
    ("srun", "daemon", "is_flurm", "is_refused"),
    [("24.11", "22.05", False, True), ("24.11", "23.02", False, False), ("26.05", "22.05", True, False)],
)
def test_an_srun_too_new_for_its_nodes_gets_no_step_that_it_could_not_end(srun, daemon, is_flurm, is_refused):
    theirs = sent("22.05", "sbatch-wrap", "REQUEST_BATCH_JOB_LAUNCH")
    job, state = job_of("22.05", "sbatch-wrap", theirs.cred.credential, Blobs()), cluster()
    node = state.nodes[job.node_names[0]].with_(facts=NodeFacts(protocol_version=by_name(daemon), is_flurm=is_flurm))
    state = state.with_(jobs=state.jobs.set(job.id, job), nodes=state.nodes.set(node.name, node))
    asked = StepCreateRequest(step_id=StepId(0, job.id, NO_VAL, NO_VAL), min_nodes=len(job.node_names))
    answer = steps.create(asked, Context(state, by_name(srun), ALICE, ALICE, 1, CONFIG))
    assert (f"srun {srun} is too new for slurmd {daemon} on {node.name}" in repr(answer)) == is_refused
