"""No request field may be ignored silently: each is read, rejected, or listed here with a reason."""

import re
from functools import cache
from pathlib import Path

import pytest

from flurm.bridge import unsupported
from flurm.bridge.info.jobs import job_info
from flurm.bridge.jobs.fields import FIELDS
from flurm.core.effects import Done
from flurm.core.records.enums import Refusal
from flurm.core.select import gres_request
from protocol import messages as wire
from protocol.constants import JobFlag, PartitionFlag, PreemptMode, ReservationFlag, StepFlag
from protocol.constants import MessageType as M
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import make_job_description
from tests.support.scheduling.site import SchedulingSite

PACKAGE_DIR = Path(unsupported.__file__).parents[1]
READERS = {
    wire.JobDescription: "jobs/fields jobs/job_desc jobs/submission jobs/allocations jobs/control jobs/owner",
    wire.StepCreateRequest: "jobs/steps nodes/step_launch",
    wire.NodeUpdate: "administration",
    wire.RebootRequest: "administration",
    wire.PartitionUpdate: "administration",
    wire.ReservationUpdate: "reservations",
}
UNREAD_FIELDS = {
    wire.JobDescription: {
        "read with a crontab": "crontab_entry",
        "between siblings": "fed_siblings_active fed_siblings_viable restart_cnt",
        "nothing without a plugin that FLURM has not": "alloc_tls_cert power_flags req_context select_jobinfo",
    },
    wire.StepCreateRequest: {
        "the credential says it": "user_id",
        "read through TRES_FIELDS": "cpus_per_tres mem_per_tres tres_per_node tres_per_socket tres_per_step",
        "srun tells the nodes": "container_type cwd std_err std_in std_out tres_freq",
        "each part is asked for by itself": "step_het_comp_cnt",
    },
    wire.NodeUpdate: {"the credential says it": "reason_uid"},
}
FLAG_READERS = {
    JobFlag: "jobs/submission jobs/control ../core/select/request",
    StepFlag: "jobs/steps nodes/step_launch",
    PartitionFlag: "administration",
    ReservationFlag: "reservations",
}
UNREAD_FLAGS = {
    JobFlag: {
        "slurmctld's own notes": """ACCRUE_OVER BACKFILL_LAST BACKFILL_SCHED BACKFILL_TEST BF_WHOLE_NODE_TEST CRON_JOB
            DEPENDENT HAS_STATE_DIR HETJOB_PURGE HET_JOB_FLAG IMPLICIT_MAX_NODES KILL_HURRY MAGNETIC NEED_MORE_FEATURES
            PART_ASSIGNED RESET_LIC_JOB RESET_LIC_TASK RESIZED SEND_ENV SEND_SCRIPT SIB_JOB_FLUSH TASKS_CHANGED
            TEST_NOW_ONLY TOP_PRIO_TMP TRES_STR_CALC WAS_RUNNING""",
        "the field says it": "CPUS_SET USE_DEFAULT_ACCT USE_DEFAULT_PART USE_DEFAULT_QOS USE_DEFAULT_WCKEY",
        "read as ENFORCE_BINDING and DISABLE_BINDING": "GRES_DISABLE_BIND GRES_ENFORCE_BIND",
        "read by node selection in blocks": "CONSOLIDATE_SEGMENTS SPREAD_SEGMENTS",
        "always so": "GRES_ALLOW_TASK_SHARING GRES_MULT_TASKS_PER_SHARING",
    },
    StepFlag: {
        "srun tells the nodes": "GRES_ALLOW_TASK_SHARING NO_SIG_FAIL WAIT_FOR_CHILDREN",
        "the field says it": "MEM_ZERO",
    },
    PartitionFlag: {"slurmctld's own notes": "SCHED_CLEARED SCHED_FAILED"},
    ReservationFlag: {
        "slurmctld's own notes": "GRES_REQ SCHED_FAILED",
        "read by the name of the flag that they take away": """NO_ANY_NODES NO_DAILY NO_FLEX NO_HOURLY NO_IGN_JOB
            NO_MAGNETIC NO_MAINT NO_PART_NODES NO_PURGE_COMP NO_STATIC NO_USER_DEL NO_WEEKDAY NO_WEEKEND NO_WEEKLY""",
    },
}
STORED_ONLY_FIELDS = {
    "says what a job is, and asks for nothing": "extra submit_line submit_host submit_sid",
    "of plugins that FLURM has not": "delay_boot_s network",
    "no command has an option for it": "boards_per_node ntasks_per_board sockets_per_board",
    "sbatch tells srun by a variable": "mem_bind mem_bind_type",
    "a job always waits for all its nodes": "wait_all_nodes",
    "a job gets what it needs, or whole nodes": "max_cpus",
}


@cache
def read_sources(modules):
    """Return the concatenated source of the space-separated modules under flurm/bridge."""
    return "".join((PACKAGE_DIR / "bridge" / f"{name}.py").read_text() for name in modules.split())


def exempt_names(reasons):
    return {name for names in reasons.values() for name in names.split()}


@pytest.mark.parametrize("kind", READERS, ids=lambda kind: kind.__name__)
def test_every_request_field_is_read_rejected_or_exempt(kind):
    read = {*re.findall(r'(?:\b(?:record|request)\.|")(\w+)', read_sources(READERS[kind]))}
    rejected = {row.field for row in unsupported.UNSUPPORTED_OPTIONS.get(kind, ())}
    assert {*kind.__struct_fields__} - read - rejected == exempt_names(UNREAD_FIELDS.get(kind, {})) - read


@pytest.mark.parametrize("kind", FLAG_READERS, ids=lambda kind: kind.__name__)
def test_every_request_flag_is_read_rejected_or_exempt(kind):
    read = {*re.findall(r"\w+", read_sources(f"{FLAG_READERS[kind]} unsupported"))}
    assert kind.__members__.keys() - read == exempt_names(UNREAD_FLAGS[kind])


def test_every_stored_job_field_is_used_or_exempt():
    directories = ("core", "sched", "bridge/nodes", "bridge/jobs")
    text = "".join(path.read_text() for directory in directories for path in (PACKAGE_DIR / directory).rglob("*.py"))
    used = {*re.findall(r"\b(?:spec|script)\.(\w+)", text), *gres_request.TRES_FIELDS}
    for path in (PACKAGE_DIR / "core/select").rglob("*.py"):  # Elsewhere, `request` is not a job's resource request.
        used.update(re.findall(r"\brequest\.(\w+)", path.read_text()))
    assert {field.name for field in FIELDS} - used <= exempt_names(STORED_ONLY_FIELDS)


JOB, NODE, PARTITION = M.REQUEST_SUBMIT_BATCH_JOB, M.REQUEST_UPDATE_NODE, M.REQUEST_UPDATE_PARTITION


@pytest.mark.parametrize(
    ("message", "record", "option"),
    [
        (JOB, make_job_description(mem_update_margin=10), "--mem-update"),
        (JOB, make_job_description(bitflags=JobFlag.EXPEDITED_REQUEUE), "--requeue=expedite"),
        (JOB, make_job_description(bitflags=JobFlag.EXTERNAL_JOB, script=None), "--external"),
        (M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=1, reboot=1), "--reboot"),
        (NODE, wire.NodeUpdate(node_names="n1", cert_token="a"), "CertToken"),
        (M.REQUEST_REBOOT_NODES, wire.RebootRequest(node_list="n1", flags=2), "force"),
    ],
)
def test_unsupported_option_is_named_in_rejection(message, record, option):
    reply = SchedulingSite().send_rpc(message, record, 0)
    assert reply.code is Refusal.NOT_SUPPORTED and option in reply.text


@pytest.mark.parametrize("text", ["mem=1", "cpu=2,bogus=1"])
def test_tres_per_task_accepts_only_cpus_gres_and_licenses(text):
    assert SchedulingSite().send_rpc(JOB, make_job_description(tres_per_task=text)).code is Refusal.INVALID_TRES


def update_partition(site, **fields):
    return site.send_rpc(PARTITION, wire.PartitionUpdate(name="debug", **fields), 0)


def test_invalid_job_defaults_leave_existing_ones_unchanged():
    site = SchedulingSite()
    assert update_partition(site, job_defaults_str="DefCpuPerGPU=2") == Done()
    assert update_partition(site, job_defaults_str="DefCpusPerGPU=4").code is Refusal.INVALID_JOB_DEFAULTS
    assert site.cluster.partitions["debug"].cpus_per_gpu == 2


@pytest.mark.parametrize(
    ("flags", "before", "after"),
    [(0x24000, 0, "NO"), (0x20040, 0, "NO"), (0x4000, 0, "EXCLUSIVE"), (0x24000, 0x8002, "FORCE")],
    ids=["Exclusive=NO", "Exclusive=USER", "ExclusiveUser=NO", "shared"],
)
def test_exclusive_no_and_user_replace_exclusive_node(flags, before, after):
    site = SchedulingSite()
    update_partition(site, max_share=before)
    update_partition(site, flags=flags)
    assert site.cluster.partitions["debug"].over_subscribe == after


def test_gang_is_stripped_from_partition_preempt_mode():
    site = SchedulingSite()
    update_partition(site, preempt_mode=PreemptMode.GANG | PreemptMode.SUSPEND)
    assert site.cluster.partitions["debug"].preempt_mode == "SUSPEND"


def update(site, job_id, **fields):
    return site.send_rpc(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job_id, **fields), 0)


@pytest.mark.parametrize(
    "fields",
    [
        {"ntasks_per_node": 2}, {"pn_min_tmp_disk": 5}, {"prefer": "big"}, {"core_spec": 1}, {"wckey": "w"},
        {"bitflags": JobFlag.RESET_ACCRUE_TIME},
    ],
)  # fmt: skip
def test_scheduling_fields_of_running_job_cannot_change(fields):
    site = SchedulingSite("NodeName=b1 Feature=big")
    assert update(site, site.run(), **fields).code is Refusal.JOB_NOT_PENDING


def test_update_rejects_unknown_features():
    site = SchedulingSite()
    job_id = site.submit()
    assert update(site, job_id, prefer="nope").code is Refusal.INVALID_PREFER
    assert update(site, job_id, cluster_features="x").code is Refusal.JOB_NOT_FEDERATED


def test_reset_accrue_time_clears_age_priority():
    site = SchedulingSite("PriorityType=priority/multifactor", "PriorityWeightAge=1000", "PriorityMaxAge=60")
    site.run(4, 60)
    job_id = site.run()
    site.wait(1800)
    assert site.job(job_id).priority > 400
    update(site, job_id, bitflags=JobFlag.RESET_ACCRUE_TIME)
    assert site.job(job_id).priority == 1
    assert job_info(site.cluster, site.job(job_id), NEWEST, 0, str).accrue_time == site.now_s


@pytest.mark.keys("MpiParams.ports")
def test_reserved_ports_of_a_job_must_fit_into_the_range():
    site = SchedulingSite("MpiParams=ports=100-101")
    assert site.send_rpc(JOB, make_job_description(resv_port_cnt=2)).job_id
    assert site.send_rpc(JOB, make_job_description(resv_port_cnt=3)).code is Refusal.PORTS_INVALID
    assert SchedulingSite().send_rpc(JOB, make_job_description(resv_port_cnt=2)).code is Refusal.PORTS_INVALID
