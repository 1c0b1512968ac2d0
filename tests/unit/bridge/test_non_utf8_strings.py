"""Non-UTF-8 bytes, as in a Latin-1 file name, are escaped in the state and restored for every consumer."""

from types import SimpleNamespace

import msgspec
import pytest

from flurm.accounting import jobcomp
from flurm.accounting.registry.fetch import fetch_registry_rows
from flurm.bridge import requests
from flurm.bridge.burst_buffer import script_calls
from flurm.bridge.federation.descriptions import build_job_description, build_partial_description
from flurm.bridge.jobs.script_environment import build_script_request
from flurm.bridge.nodes import control_messages, launch, step_launch
from flurm.bridge.nodes.credentials import job_credential
from flurm.client import purged_jobs
from flurm.core import snapshot
from flurm.core.records.burst_buffer import BufferFunction
from flurm.core.records.federation import JobFederationState
from flurm.core.records.jobs import ProgramRun
from flurm.core.records.registry import Registry
from flurm.core.scripts.prolog_epilog import MAIL, TRIGGER
from flurm.migrate.convert import job_state_file
from flurm.migrate.convert.cluster import login_environment
from flurm.slurm.sanitize import sanitize_record
from protocol import messages as wire
from protocol.codec import unpack
from protocol.constants import DbdMessageType, MessageType
from protocol.versions import NEWEST
from tests.support.bridge import import_builders
from tests.support.bridge.request_helpers import CONFIG, FakeBlobStore
from tests.support.bridge.saved_jobs import JOB_STATE, make_job_info
from tests.support.federation.harness import BLOBS
from tests.support.scheduling.site import ALICE, SCRON_ENABLED, UPDATE_CRONTAB, SchedulingSite, crontab_request

ORIGINAL, ESCAPED = "gr\udcfcn", "gr\U0010fefcn"


@pytest.fixture
def cluster_and_job():
    """Return a cluster and a running job whose strings contain escaped bytes."""
    cluster = import_builders.run_import([import_builders.running_job_info(70000)]).cluster
    job = cluster.jobs[70000]
    script = job.script.with_(
        name=ESCAPED, comment=ESCAPED, extra=ESCAPED, work_dir=f"/{ESCAPED}", std_out="o", argv=(ESCAPED,)
    )
    job = job.with_(script=script, spec=job.spec.with_(spank_environment=(f"A={ESCAPED}",)))
    return cluster.with_(jobs=cluster.jobs.set(job.id, job)), job


def test_import_escapes_bytes_in_all_records():
    saved_jobs = job_state_file.parse_job_state_file(JOB_STATE)
    saved_jobs[70000].job_details.details_argv = ["/w.sh", ORIGINAL]
    nodes = import_builders.recorded_responses("22.05", "idle", 0x2600)["nodes"]
    cluster = import_builders.run_import(
        [
            make_job_info(70000, name=ORIGINAL, work_dir=f"/{ORIGINAL}"),
            import_builders.running_job_info(70001, comment=ORIGINAL),
        ],
        version=0x2A00,
        saved=saved_jobs,
        nodes=tuple(msgspec.structs.replace(node, comment=ORIGINAL) for node in nodes),
        steps=(msgspec.structs.replace(import_builders.make_step_info(70001, 0), name=ORIGINAL),),
        reservations=(wire.ReservationInfo(name=ORIGINAL, node_list="n2"),),
        triggers=(wire.Trigger(trigger_array_trig_id=1, trigger_array_program=ORIGINAL),),
    ).cluster
    script = snapshot.load(snapshot.dump(cluster)).jobs[70000].script
    assert (script.name, script.work_dir, script.argv) == (ESCAPED, f"/{ESCAPED}", ("/w.sh", ESCAPED))


def test_controller_scripts_get_original_bytes(cluster_and_job):
    cluster, job = cluster_and_job
    mail = build_script_request(ProgramRun(1, MAIL, ("/mail",), job=job, arguments=("-s", ESCAPED)), 0, cluster, CONFIG)
    assert (mail["argv"][-1], mail["env"]["SLURM_JOB_STDOUT"]) == (ORIGINAL, f"/{ORIGINAL}/o")
    assert build_script_request(ProgramRun(2, TRIGGER, (f"/{ESCAPED}/x",)), 0, cluster, CONFIG)["argv"] == [
        f"/{ORIGINAL}/x"
    ]
    assert (
        jobcomp.build_script_environment(jobcomp.with_owner_names(jobcomp.collect_jobcomp_fields(cluster, job)))[
            "WORK_DIR"
        ]
        == f"/{ORIGINAL}"
    )


def test_burst_buffer_script_gets_original_bytes(cluster_and_job):
    cluster, job = cluster_and_job
    job = job.with_(spec=job.spec.with_(burst_buffer=f"#BB_LUA %d/{ESCAPED}"), script=job.script.with_(digest=None))
    call = script_calls.build_job_call(BufferFunction.DATA_IN, job, cluster, BLOBS.__getitem__)
    assert call.arguments[-1]["work_dir"] == f"/{ORIGINAL}"
    assert call.files["filled_in"].endswith(f" /{ORIGINAL}/{ORIGINAL}\n")
    assert call.files["script"].endswith(f"%d/{ORIGINAL}")


def test_node_prologs_and_plugins_get_original_bytes(cluster_and_job):
    (cluster, job), blobs = cluster_and_job, FakeBlobStore()
    job = job.with_(script=job.script.with_(digest=blobs.put_many([b"#!/bin/sh"])[0], environment_digest=None))
    common_args = {"version": NEWEST, "signer": None, "now_s": 0}
    messages = (
        launch.batch_launch(job, cluster, config=CONFIG, blobs=blobs, **common_args),
        launch.prolog_launch(job, cluster, config=CONFIG, **common_args),
        control_messages.build_termination(job.id, job, cluster.nodes["n1"], **common_args)[1],
    )
    assert [message.spank_job_env for message in messages] == [[f"A={ORIGINAL}"]] * 3
    credential = job_credential(job, cluster, 0, version=NEWEST)
    assert (credential.job_comment, credential.job_extra) == (ORIGINAL, ORIGINAL)


@pytest.mark.parametrize("infix", ["HET", "PACK"])
def test_hetjob_component_name_has_original_bytes(cluster_and_job, infix):
    cluster, job = cluster_and_job
    assert f"SLURM_JOB_NAME_{infix}_GROUP_0={ORIGINAL}" in launch._het_job_variables(
        job.with_(het_components=(job.id,)), cluster
    )


def test_step_launched_without_srun_gets_original_bytes():
    record = wire.StepCreateRequest()
    record.launch_params = wire.LaunchParams(has_argv=True, argv=[ORIGINAL], cwd=ORIGINAL, env=[f"A={ORIGINAL}"])
    sanitize_record(record)
    rest, environment = step_launch.encode_launch_blobs(record)
    params = unpack(wire.StepCreateRequest, rest, step_launch.STORED_VERSION).launch_params
    assert (params.argv, params.cwd, environment) == ([ORIGINAL], ORIGINAL, b"A=gr\xfcn")


def test_federation_sibling_gets_original_bytes(cluster_and_job):
    _, job = cluster_and_job
    job = job.with_(federation=JobFederationState(1), script=job.script.with_(digest=None))
    offered = build_job_description(job, BLOBS.__getitem__, "a", NEWEST)
    assert (offered.work_dir, offered.argv) == (f"/{ORIGINAL}", [ORIGINAL])
    assert build_partial_description(job, {"name"}, NEWEST).name == ORIGINAL


def test_crontab_round_trips_original_bytes():
    site, request = SchedulingSite(SCRON_ENABLED), crontab_request(f"@daily /{ORIGINAL}/run\n")
    sanitize_record(request)
    site.send_rpc(UPDATE_CRONTAB, request)
    read = requests.lookup_rpc(MessageType.REQUEST_CRONTAB).handler
    assert read(wire.CrontabRequest(ALICE), site.context(ALICE))[1].crontab == f"@daily /{ORIGINAL}/run\n"


def test_login_environment_of_imported_job_has_original_bytes(cluster_and_job):
    assert b"SLURM_SUBMIT_DIR=/gr\xfcn" in login_environment(cluster_and_job[1])


def test_paths_of_purged_job_have_original_bytes():
    job = purged_jobs.to_job_info(wire.DbJob(work_dir=ESCAPED, std_out=ESCAPED), SimpleNamespace(format_tres=str))
    assert (job.work_dir, job.std_out) == (ORIGINAL, ORIGINAL)


def test_registry_copy_from_slurmdbd_escapes_bytes():
    def fake_query(msg_type, cond):
        return wire.DbdLines(
            [wire.DbQos(name="a", description=ORIGINAL)] if msg_type == DbdMessageType.DBD_GET_QOS else []
        )

    assert list(fetch_registry_rows(fake_query, "c", dict.fromkeys, Registry()))[-1].description == ESCAPED
