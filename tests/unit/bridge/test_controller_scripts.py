"""Tests of trigger, reboot and mail requests, and of the environment of controller scripts."""

import dataclasses

import msgspec
import pytest

from flurm.bridge import configure
from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.info import nodes as show_nodes
from flurm.bridge.jobs import script_environment as job_programs
from flurm.bridge.jobs.submission import mail_address
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Allocation, ArrayTask, Job, JobSpec, NodeShare, ProgramRun
from flurm.core.records.resources import Resources
from flurm.core.records.triggers import Trigger
from flurm.core.scripts.prolog_epilog import MAIL, RESERVATION, TRIGGER
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from tests.support.bridge.request_helpers import (
    ALICE,
    CONFIG,
    ROOT,
    dispatch_request,
    make_recorded_cluster,
    make_request_context,
)
from tests.support.core.world import EMPTY_CLUSTER, spec_and_script

DOWN, FINI, PERM, JOB, NODE = 2, 16, 1, 1, 2


def to_command(message, record, uid=ROOT, **context_args):
    """Dispatch a request and return its core command, or the reply if it produces no command."""
    call = dispatch_request(MessageType[message], record, make_request_context(uid, **context_args))
    return call.command if isinstance(call, ManagerCall) else call


def make_trigger_message(**fields):
    return wire.TriggerMessage([wire.Trigger(**{f"trigger_array_{name}": value for name, value in fields.items()})])


def test_trigger_belongs_to_caller_and_is_listed_as_set():
    request = make_trigger_message(
        res_type=NODE, res_id="n1,n2", trig_type=DOWN, offset=0x8000 - 30, program="/bin/x a", flags=PERM, user_id=ALICE
    )
    command = to_command("REQUEST_TRIGGER_SET", request)
    assert command.trigger == Trigger(
        id=0,
        resource=NODE,
        kind=DOWN,
        program="/bin/x a",
        user_id=ROOT,
        resource_id="n1,n2",
        offset_s=-30,
        permanent=True,
    )
    after = apply(make_recorded_cluster(), command).cluster
    _, response = dispatch_request(MessageType.REQUEST_TRIGGER_GET, None, make_request_context(ALICE, state=after))
    expected = {"flags": PERM, "trig_id": 1, "res_type": NODE, "res_id": "n1,n2", "trig_type": DOWN, "user_id": ROOT}
    assert response == make_trigger_message(offset=0x8000 - 30, program="/bin/x a", **expected)


@pytest.mark.parametrize(("permanent", "listed"), [(False, 0), (True, 1)])
def test_fired_trigger_is_listed_only_if_permanent(permanent, listed):
    fired = Trigger(id=1, resource=NODE, kind=DOWN, program="/bin/x", user_id=ROOT, permanent=permanent, due_s=1)
    state = make_recorded_cluster().with_(triggers=make_recorded_cluster().triggers.set(1, fired))
    _, response = dispatch_request(MessageType.REQUEST_TRIGGER_GET, None, make_request_context(ALICE, state=state))
    assert len(response.triggers) == listed


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"trig_id": 7}, {"id": 7}),
        ({"res_type": JOB, "res_id": "70000"}, {"job_id": 70000}),
        ({"user_id": ALICE}, {"owner": ALICE}),
    ],
)
def test_triggers_are_cleared_by_id_job_or_owner(fields, expected):
    command = to_command("REQUEST_TRIGGER_CLEAR", make_trigger_message(**{"user_id": NO_VAL, **fields}))
    assert command == c.ClearTriggers(now_s=command.now_s, user_id=ROOT, **expected)


def test_users_cannot_pull_triggers():
    assert to_command("REQUEST_TRIGGER_PULL", make_trigger_message(trig_type=0x10000)).kinds == 0x10000
    assert to_command("REQUEST_TRIGGER_PULL", make_trigger_message(trig_type=0x10000), ALICE) == Rejected(
        Refusal.USER_ID_MISSING
    )


@pytest.mark.parametrize(
    ("message", "refusal"),
    [("SET", Refusal.INVALID_ARGUMENT), ("CLEAR", Refusal.NO_SUCH_PROCESS), ("PULL", Refusal.NO_SUCH_PROCESS)],
)
def test_a_message_without_a_trigger_is_refused(message, refusal):
    assert to_command(f"REQUEST_TRIGGER_{message}", wire.TriggerMessage()) == Rejected(refusal)


@pytest.mark.parametrize(("wire_state", "next_state"), [(NO_VAL, None), (1, "down"), (0x100, "resume")])
def test_reboot_request_sets_and_reports_next_state(wire_state, next_state):
    record = wire.RebootRequest(node_list="n1", flags=1, next_state=wire_state, reason="new kernel")
    command = to_command("REQUEST_REBOOT_NODES", record)
    assert (command.names, command.asap, command.next_state, command.reason) == ("n1", True, next_state, "new kernel")
    node = show_nodes.node_info(apply(make_recorded_cluster(), command).cluster.nodes["n1"], None)
    assert (node.next_state, node.node_state & 0x10200, node.reason) == (wire_state, 0x10200, "new kernel")


def test_users_cannot_reboot_nodes():
    assert to_command("REQUEST_REBOOT_NODES", wire.RebootRequest(node_list="n1"), ALICE) == Rejected(Refusal.PERMISSION)


def test_cancel_reboot_is_a_node_state_update():
    assert (
        to_command("REQUEST_UPDATE_NODE", wire.NodeUpdate(node_names="n1", node_state=0x20000)).state == "cancel_reboot"
    )


def make_settings(**keys):
    command = configure.build_configure_command(
        msgspec.structs.replace(CONFIG, slurm=keys), now_s=5, keep_changes=False
    )
    return apply(EMPTY_CLUSTER, c.decode(c.encode(command))).cluster.settings


def test_scripts_and_timeouts_follow_configuration():
    settings = make_settings(PrologSlurmctld="/a,/b", EpilogSlurmctld="/c", PrologEpilogTimeout="30", MailProg="/m")
    assert (settings.prolog_slurmctld, settings.epilog_slurmctld, settings.mail_program) == (
        ("/a", "/b"),
        ("/c",),
        "/m",
    )
    assert (settings.prolog_limit_s, settings.epilog_limit_s) == (30, 30)
    settings = make_settings(PrologTimeout="5", prologepilogtimeout="65534", ResumeTimeout="9", RebootProgram="/r")
    assert (settings.prolog_limit_s, settings.epilog_limit_s, settings.resume_timeout_s) == (5, 0, 9)
    assert (settings.prolog_slurmctld, settings.mail_program, settings.reboot_program) == ((), "/bin/mail", None)
    settings = make_settings(SlurmctldParameters="allow_user_triggers,reboot_from_controller", RebootProgram="/r")
    assert (settings.user_triggers, settings.reboot_program) == (True, "/r")


def build_invocation(run, state=None):
    """Return the argv, environment and other parameters for the first script of `run`."""
    return job_programs.build_script_request(
        run, 0, state or make_recorded_cluster(), Config(slurm_conf="/etc/slurm/slurm.conf")
    )


def test_nul_in_user_string_is_truncated_for_script():
    job = Job(id=5, **spec_and_script(name="x", user_id=ALICE, group_id=7, comment="a\0b"), partition="debug")
    invocation = build_invocation(ProgramRun(id=1, kind=MAIL, programs=("/m",), job=job, arguments=("-s", "x\0y", "a")))
    assert (invocation["env"]["SLURM_JOB_COMMENT"], invocation["argv"]) == ("a", ["/m", "-s", "x", "a"])


def test_environment_of_pending_job_has_no_nodes_or_cpus():
    job = Job(
        id=5, **spec_and_script(name="x", user_id=ALICE, group_id=7, std_out="out.%j", work_dir="/w"), partition="debug"
    )
    invocation = build_invocation(
        ProgramRun(id=1, kind=MAIL, programs=("/m",), job=job, arguments=("-s", "x", "a"), limit_s=3)
    )
    assert (invocation["argv"], invocation["limit_s"], invocation["login"]) == (["/m", "-s", "x", "a"], 3, False)
    assert invocation["env"]["SLURM_JOB_NODELIST"] == "(null)"
    assert invocation["env"]["SLURM_JOB_STDOUT"] == "/w/out.%j"
    assert not {"SLURM_JOB_CPUS_PER_NODE", "SLURM_JOB_NUM_NODES", "SLURM_ARRAY_JOB_ID", "SLURM_JOB_STDIN"} & set(
        invocation["env"]
    )
    assert invocation["names"] == {"SLURM_JOB_GROUP": ("group", 7), "SLURM_JOB_USER": ("user", ALICE)}


def test_environment_of_array_task_has_index_and_nodes():
    job = Job(
        id=9, spec=JobSpec(user_id=ALICE, user_name="alice"), state=JobState.RUNNING, node_names=("n1", "n2"),
        allocation=Allocation((NodeShare(0, 3, Resources(2)), NodeShare(1, 3, Resources(2)))),
        array=ArrayTask(job_id=8, task_id=3, count=2, lowest=1, highest=3, step=2),
    )  # fmt: skip
    env = build_invocation(ProgramRun(id=1, kind="prolog", programs=("/p",), job=job))["env"]
    assert (env["SLURM_JOB_NODELIST"], env["SLURM_JOB_CPUS_PER_NODE"]) == ("n[1-2]", "2(x2)")
    array = {name: value for name, value in env.items() if name.startswith("SLURM_ARRAY")}
    assert array == {
        "SLURM_ARRAY_JOB_ID": "8", "SLURM_ARRAY_TASK_ID": "3", "SLURM_ARRAY_TASK_COUNT": "2",
        "SLURM_ARRAY_TASK_MIN": "1", "SLURM_ARRAY_TASK_MAX": "3", "SLURM_ARRAY_TASK_STEP": "2",
    }  # fmt: skip


def test_trigger_program_runs_as_owner_with_split_arguments():
    invocation = build_invocation(
        ProgramRun(id=1, kind=TRIGGER, programs=("/t 'a b' c",), arguments=("n1",), user_id=ALICE)
    )
    assert (invocation["argv"], invocation["uid"], invocation["login"]) == (["/t", "a b", "c", "n1"], ALICE, True)
    assert invocation["env"] == {"SLURM_CONF": "/etc/slurm/slurm.conf"}


def test_mail_address_defaults_to_owner_at_mail_domain():
    config = msgspec.structs.replace(CONFIG, slurm={"MailDomain": "example.org"})
    domain_context = dataclasses.replace(make_request_context(ALICE), config=config)
    assert mail_address("bob", ALICE, domain_context) == "bob"
    assert mail_address(None, 987654, domain_context) == "987654@example.org"
    assert mail_address(None, 987654, make_request_context(ALICE)) == "987654"


def test_environment_has_reservation_wckey_and_hetjob_variables():
    spec = JobSpec(user_id=ALICE, reservation="course", wckey="key")
    first, second = (Job(id=n, spec=spec, node_names=(f"n{n}",), het_components=(1, 2)) for n in (1, 2))
    state = Cluster(jobs=Cluster().jobs.update({1: first, 2: second}))
    first_env, second_env = (
        build_invocation(ProgramRun(id=1, kind="prolog", programs=("/p",), job=job), state)["env"]
        for job in (first, second)
    )
    assert (first_env["SLURM_JOB_RESERVATION"], first_env["SLURM_WCKEY"]) == ("course", "key")
    assert (first_env["SLURM_HET_JOB_NODELIST"], first_env["SLURM_HET_JOB_OFFSET"]) == ("n[1-2]", "0")
    assert (
        second_env["SLURM_HET_JOB_ID"],
        second_env["SLURM_PACK_JOB_OFFSET"],
        second_env.get("SLURM_HET_JOB_NODELIST"),
    ) == (
        "1",
        "1",
        None,
    )


def test_reservation_script_gets_slurm_conf():
    assert build_invocation(ProgramRun(id=1, kind=RESERVATION, programs=("/p",)))["env"] == {
        "SLURM_CONF": "/etc/slurm/slurm.conf"
    }
