"""A submission must become the requested job or be rejected with Slurm's error code."""

import socket
from types import SimpleNamespace

import msgspec
import pytest

from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.jobs.fields import fields_from_desc
from flurm.core.apply import apply
from flurm.core.commands import SubmitJob, decode, encode
from flurm.core.effects import Rejected, Submitted
from flurm.core.jobs.targets import ArrayRequest
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.select.gres_request import TRES_FIELDS, GresRequest, gres_requests_of
from flurm.slurm.name_service import resolve_host_name
from flurm.slurm.sanitize import sanitize_record
from protocol.constants import MEM_PER_CPU, NICE_OFFSET, NO_VAL64, MessageType
from protocol.versions import Version
from tests.support.bridge.request_helpers import (
    ALICE,
    BOB,
    NOW_S,
    RELEASES,
    ROOT,
    SLURM,
    VERSIONS,
    FakeBlobStore,
    dispatch_request,
    make_job_description,
    make_request_context,
    recorded_message,
)

SUBMIT = MessageType.REQUEST_SUBMIT_BATCH_JOB


def submit_command(record, **kwargs) -> SubmitJob:
    call = dispatch_request(SUBMIT, record, make_request_context(**kwargs))
    assert isinstance(call, ManagerCall), call
    assert call.manager == "flurm_job_manager"
    assert isinstance(call.command, SubmitJob)
    return call.command


def submitted_fields(record, **kwargs) -> SimpleNamespace:
    """Return the JobSpec and Script fields of a submission in one namespace."""
    command = submit_command(record, **kwargs)
    return SimpleNamespace(**msgspec.structs.asdict(command.spec), **msgspec.structs.asdict(command.script))


def rejection_code(record, **kwargs) -> Refusal:
    reply = dispatch_request(SUBMIT, record, make_request_context(**kwargs))
    assert isinstance(reply, Rejected), reply
    return reply.code


@pytest.mark.parametrize("release", RELEASES)
def test_unspecified_options_stay_unset(release):
    spec = submitted_fields(recorded_message(release, "sbatch-plain", "REQUEST_SUBMIT_BATCH_JOB"), release=release)
    assert (spec.name, spec.user_id, spec.group_id, spec.time_limit_min) == ("hello", ALICE, ALICE, 5)
    assert (spec.min_nodes, spec.max_nodes, spec.min_cpus, spec.num_tasks) == (1, None, 1, None)
    assert (spec.memory_per_cpu_mib, spec.memory_per_node_mib, spec.cpus_per_task) == (None, None, None)
    assert spec.partitions == ()
    assert (spec.exclusive, spec.nice, spec.requested_priority) == (None, 0, None)
    assert spec.argv == ("/home/alice/job.sh",)
    assert spec.submit_line == "sbatch job.sh"
    assert (spec.work_dir, spec.std_in, spec.std_out) == ("/home/alice", "/dev/null", None)
    assert spec.requeue is True


@pytest.mark.parametrize("release", RELEASES)
def test_every_sbatch_option_is_converted(release):
    spec = submitted_fields(
        recorded_message(release, "sbatch-many-options", "REQUEST_SUBMIT_BATCH_JOB"), release=release
    )
    assert (spec.name, spec.account, spec.qos, spec.wckey) == ("manyopts", "proj1", "normal", "wk1")
    assert (spec.partitions, spec.comment, spec.licenses) == (("debug",), "a comment", "matlab:2")
    assert (spec.num_tasks, spec.min_nodes, spec.max_nodes, spec.min_cpus) == (4, 1, 2, 4)
    assert (spec.cpus_per_task, spec.ntasks_per_node, spec.min_cpus_per_node) == (1, 2, 1)
    assert (spec.memory_per_node_mib, spec.memory_per_cpu_mib, spec.tmp_disk_mib) == (100, None, 10)
    assert (spec.features, spec.required_nodes, spec.excluded_nodes) == ("f1&f2", "n1", "n4")
    assert (spec.std_out, spec.std_err, spec.work_dir) == ("/tmp/o.%j", "/tmp/e.%j", "/tmp")
    assert (spec.mail_type, spec.mail_user) == (6, "alice@example.org")
    assert (spec.open_mode, spec.nice, spec.requeue, spec.time_min_min) == (1, 10, False, 30)
    assert (spec.warn_signal, spec.warn_time_s, spec.warn_flags) == (10, 20, 1)
    assert (spec.req_switch, spec.wait_for_switch_s, spec.threads_per_core) == (1, 300, 1)
    assert spec.deadline_s > spec.begin_s > 0


@pytest.mark.parametrize("release", RELEASES)
def test_an_accepted_submission_survives_the_log_and_gets_an_id(release):
    command = submit_command(recorded_message(release, "sbatch-wrap", "REQUEST_SUBMIT_BATCH_JOB"), release=release)
    outcome = apply(make_request_context().cluster, decode(encode(command)))
    assert outcome.reply == Submitted(1)
    assert outcome.cluster.jobs[1].spec.num_tasks == 2


def test_script_and_environment_are_stored_before_the_command_is_made():
    blobs = FakeBlobStore()
    record = make_job_description(script="#!/bin/sh\necho \udcff\n", environment=["A=1", "B=x\ny", "C=\udce4"])
    script = submit_command(record, blobs=blobs).script
    assert blobs.get(script.digest) == b"#!/bin/sh\necho \xff\n"
    assert blobs.get(script.environment_digest) == b"A=1\0B=x\ny\0C=\xe4"
    assert script.size == len(b"#!/bin/sh\necho \xff\n")


def test_command_with_non_utf8_name_can_be_written_to_log():
    record = make_job_description(name="b\udce4d", argv=["a", "\udcff"], comment="gr\u00fcn", work_dir="/\udcff")
    sanitize_record(record)
    script = decode(encode(submit_command(record))).script
    assert (script.name, script.argv, script.comment) == ("b\U0010fee4d", ("a", "\U0010feff"), "gr\u00fcn")


def test_array_spec_and_throttle_are_parsed_into_command():
    command = submit_command(recorded_message("22.05", "sbatch-array", "REQUEST_SUBMIT_BATCH_JOB"))
    assert command.array == ArrayRequest(0b1111, 2, 1)
    assert command.spec.partitions == ("long",)


def test_task_count_is_derived_if_client_omits_it():
    assert submit_command(make_job_description(ntasks_per_node=2, min_nodes=3)).spec.num_tasks == 6
    assert submit_command(make_job_description(ntasks_per_node=2, min_nodes=3, num_tasks=5)).spec.num_tasks == 5


def test_rejection_of_unsatisfiable_jobs_depends_on_client_release():
    assert not submit_command(make_job_description(), release="22.05").strict
    assert submit_command(make_job_description(), release="24.11").strict
    assert [
        submit_command(make_job_description(), release=release).allow_oversized for release in ("24.11", "26.05")
    ] == [False, True]


def test_oversized_job_of_23_11_client_is_queued(monkeypatch):
    monkeypatch.setitem(VERSIONS, "23.11", Version.V23_11)
    assert submit_command(make_job_description(), release="23.11").allow_oversized


@pytest.mark.parametrize("text", ["[a*0]", "a*00", "[a*1&b*0]", "(a|b)*0"])
def test_feature_count_of_zero_is_rejected(text):
    assert rejection_code(make_job_description(features=text)) is Refusal.INVALID_FEATURE
    assert rejection_code(make_job_description(prefer=text)) is Refusal.INVALID_PREFER
    assert submit_command(make_job_description(features=text.replace("*0", "*01")))


def test_priority_zero_holds():
    command = submit_command(recorded_message("22.05", "sbatch-hold", "REQUEST_SUBMIT_BATCH_JOB"))
    assert command.hold
    assert command.spec.requested_priority is None


def test_submit_host_comes_from_peer_address():
    spec = submit_command(make_job_description(alloc_node="liar")).spec
    assert spec.submit_host not in (None, "liar", "127.0.0.1")


def test_unresolvable_loopback_address_uses_local_hostname(monkeypatch):
    def fail_lookup(address):
        raise OSError(address)

    monkeypatch.setattr(socket, "gethostbyaddr", fail_lookup)
    assert resolve_host_name("127.77.0.1") == socket.gethostname().partition(".")[0]
    assert resolve_host_name("192.0.2.77") == "192.0.2.77"


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"pn_min_memory": MEM_PER_CPU | 150}, {"memory_per_cpu_mib": 150, "memory_per_node_mib": None}),
        ({"pn_min_memory": 0}, {"memory_per_cpu_mib": None, "memory_per_node_mib": 0}),
        ({"pn_min_memory": NO_VAL64}, {"memory_per_cpu_mib": None, "memory_per_node_mib": None}),
        ({"shared": 0}, {"exclusive": 0}),
        ({"shared": 2}, {"exclusive": 2}),
        ({"overcommit": 1}, {"overcommit": True}),
        ({"contiguous": 1}, {"contiguous": True}),
        ({"time_limit": 0xFFFFFFFF}, {"time_limit_min": UNLIMITED}),
        ({"nice": NICE_OFFSET + 100}, {"nice": 100}),
        ({"partition": "debug,long"}, {"partitions": ("debug", "long")}),
        ({"begin_time": NOW_S + 60}, {"begin_s": NOW_S + 60}),
        ({"requeue": 0}, {"requeue": False}),
        ({"exc_nodes": "n1,n2,n3"}, {"excluded_nodes": "n[1-3]"}),
        ({"req_nodes": "n2,n2"}, {"required_nodes": "n2"}),
        ({"bitflags": 1}, {"kill_invalid_dependency": True}),
        ({"bitflags": 2}, {"kill_invalid_dependency": False}),
        ({"bitflags": 0x1000000}, {"kill_invalid_dependency": None}),
        ({"max_nodes": 0}, {"max_nodes": None}),
        ({"priority": 7}, {"requested_priority": 7}),
        ({"kill_on_node_fail": 0}, {"kill_on_node_fail": False}),
        ({"tres_per_task": "cpu=1"}, {"tres_per_task": "cpu=1"}),
        ({"argv": ["a", None, "b c"]}, {"argv": ("a", "b c")}),
    ],
)
def test_fields_are_interpreted_as_in_slurm(fields, expected):
    spec = submitted_fields(make_job_description(**fields))
    assert {name: getattr(spec, name) for name in expected} == expected


def test_only_root_and_slurm_user_submit_as_another_user():
    assert rejection_code(make_job_description(user_id=BOB)) is Refusal.USER_ID_MISSING
    assert submit_command(make_job_description(user_id=BOB), uid=ROOT).spec.user_id == BOB
    assert submit_command(make_job_description(user_id=BOB), uid=SLURM).spec.user_id == BOB


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"script": None}, Refusal.JOB_SCRIPT_MISSING),
        ({"script": ""}, Refusal.JOB_SCRIPT_MISSING),
        ({"environment": []}, Refusal.ENVIRONMENT_MISSING),
        ({"script": "#!/bin/sh\n" + "x" * (4 << 20)}, Refusal.PATHNAME_TOO_LONG),
        ({"nice": NICE_OFFSET - 1}, Refusal.INVALID_NICE),
        ({"req_nodes": "n[1-2]", "exc_nodes": "n2"}, Refusal.INVALID_NODE_NAME),
        ({"req_nodes": "n[1-"}, Refusal.INVALID_NODE_NAME),
        ({"reservation": "maintenance"}, Refusal.RESERVATION_INVALID),
        ({"array_inx": "1" * 5000}, Refusal.INVALID_ARRAY),
        ({"dependency": "afterok:" + "1" * 5000}, Refusal.DEPENDENCY),
        ({"dependency": "afterany:0"}, Refusal.DEPENDENCY),
        ({"dependency": "singleton,after:99:0"}, Refusal.DEPENDENCY),
        ({"features": "f1*" + "1" * 4000}, Refusal.INVALID_FEATURE),
        ({"licenses": "ansys:1"}, Refusal.INVALID_LICENSES),
        ({"licenses": "matlab:1,ansys"}, Refusal.INVALID_LICENSES),
    ],
)
def test_invalid_submission_is_rejected_without_storing_blobs(fields, code):
    blobs = FakeBlobStore()
    assert rejection_code(make_job_description(**fields), blobs=blobs) is code
    assert blobs.contents == {}


def test_script_just_below_size_limit_is_accepted():
    script = "#!/bin/sh\n" + "x" * 4_160_031
    assert submit_command(make_job_description(script=script)).script.size == 4_160_041


def test_root_can_set_negative_nice():
    assert submit_command(make_job_description(nice=NICE_OFFSET - 50), uid=ROOT).spec.nice == -50


@pytest.mark.parametrize("field", TRES_FIELDS)
@pytest.mark.parametrize("kind", ["gres:fpga:", "gres/fpga=", "gres/fpga:u250:"])
def test_unconfigured_gres_is_accepted_only_with_count_0(field, kind):
    assert gres_requests_of(submit_command(make_job_description(**{field: f"{kind}0"})).spec) == ()
    assert rejection_code(make_job_description(**{field: f"gres/nic:0,{kind}1"})) == Refusal.INVALID_GRES


def test_empty_gres_from_newer_client_is_ignored():
    assert submit_command(make_job_description(tres_per_node="gres/")).spec.tres_per_node is None


@pytest.mark.parametrize("text", ["gres/gpu:1,gres/", "gres/,gres/gpu:1", "gres:gpu:1,gres:"])
def test_empty_item_in_gres_list_is_ignored(text):
    assert gres_requests_of(JobSpec(user_id=ALICE, tres_per_node=text)) == (GresRequest("gpu", per_node=1),)


@pytest.mark.parametrize(("text", "expected"), [("r,", "r"), (",r", "r"), ("r,,s", "r,s"), (",", ",")])
def test_empty_item_in_reservation_list_is_ignored(text, expected):
    assert fields_from_desc(make_job_description(reservation=text))["reservation"] == expected
