"""Tests of how the controller derives a job's fault tolerance options, and rebuilds a submission."""

import dataclasses
import json

import pytest
from msgspec.structs import asdict, replace

from flurm.bridge.jobs.fault_tolerance import with_script_warnings
from flurm.config import ConfigError, load
from flurm.core.apply import apply
from flurm.core.records.enums import Refusal
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE, FaultTolerance, RunCause
from flurm.core.records.nodes import NodeFacts
from flurm.raft.records import Configuration
from protocol import job_options as table
from protocol import messages as wire
from protocol.constants import MessageType, ShowFlag
from tests.support.bridge.request_helpers import (
    ALICE,
    BOB,
    CONFIG,
    ROOT,
    FakeBlobStore,
    dispatch,
    dispatch_request,
    make_job_description,
    make_recorded_cluster,
    make_request_context,
)

STATE = make_recorded_cluster()
WITH_DEFAULTS = replace(CONFIG, partition_defaults={"debug": "--retries=1 --retry-delay=1 --fence"})


def submit(lines, config=CONFIG, state=STATE, **fields):
    record = make_job_description(script=f"#!/bin/sh\n{lines}\ntrue\n", **fields)
    return dispatch("REQUEST_SUBMIT_BATCH_JOB", record, config=config, state=state)


def options_of(lines, config=CONFIG, **fields):
    return submit(lines, config, **fields).command.spec.fault_tolerance


def test_table_matches_the_records():
    assert {option.field for option in table.OPTIONS} == {*FaultTolerance.__struct_fields__, "preemptible"}
    assert set(table.RETRY_CAUSES) <= set(RunCause)


def test_every_option_is_parsed_and_formatted():
    options = options_of(
        "#FLURM --retries=9 --retry-on=OOM,75 # it's text\n\n  # text\n#SBATCH -N1\n#FLURM\t--retries 3 --fence\r\n"
        "#FLURM --retry-delay=5 --stall-timeout=5 --heartbeat-file='a #b' --max-failures=7"
    )
    assert options == FaultTolerance(3, ("oom", "75"), 5, True, 300, "a #b", 7)
    assert table.parse_arguments(table.format_arguments(asdict(options))).given() == asdict(options)


@pytest.mark.parametrize(("text", "seconds"), [("1m30s", 90), ("1:30", 90), ("1:00:01", 3601), ("1-2", 93600)])
def test_duration_formats(text, seconds):
    assert options_of(f"#FLURM --stall-timeout={text}").stall_timeout_s == seconds


@pytest.mark.parametrize(
    "lines", ["true\n#FLURM --x", "##FLURM --x", "# FLURM --x", "#FLURM_CONF=x", "#FLURM --retries=0"]
)
def test_other_lines_request_nothing(lines):
    assert options_of(lines) is NO_FAULT_TOLERANCE


@pytest.mark.parametrize(
    ("lines", "number", "advice"),
    [
        ("  #FLURM --fence", 2, "start it in the first column"),
        ("\u00a0#FLURM --fence", 2, "start it in the first column"),
        ("#flurm --fence", 2, "write #FLURM in capitals"),
        ("set -e\n#FLURM --fence", 3, "move it above the first command"),
        ("true\n\t#FLURM --retrys", 3, "start it in the first column and move it above the first command"),
        ("#SBATCH -N1\r#FLURM --fence", 2, "replace the \\r before it with \\n"),
    ],
)
def test_misplaced_line_is_reported_but_neither_applied_nor_rejected(lines, number, advice):
    assert options_of(lines) is NO_FAULT_TOLERANCE
    (warning,) = table.script_warnings(f"#!/bin/sh\n{lines}\ntrue\n")
    assert warning.endswith(f" on line {number} of the script is ignored; {advice}")


@pytest.mark.parametrize(
    "lines",
    [
        "\n# text\n#FLURM --fence",
        "##FLURM --fence\n# FLURM --fence\n  #FLURM_CONF=x",
        "#flurm submit --fence job.sh",
        "sbatch <<END\n#!/bin/sh\n#FLURM --fence\ntrue\nEND",
    ],
)
def test_directives_comments_and_nested_scripts_are_not_reported(lines):
    assert table.script_warnings(f"#!/bin/sh\n{lines}\ntrue\n") == []


def test_warnings_are_bounded_and_follow_the_plugins_message():
    job = make_job_description(script="#!/bin/sh\n" + " #FLURM --fence\n" * 1000)
    first, *warnings = with_script_warnings("from a plugin", wire.JobDescriptionList([job])).splitlines()
    assert (first, len(warnings)) == ("from a plugin", table.MAX_WARNINGS)


def test_script_with_cr_line_breaks_is_rejected_only_if_it_has_options():
    def submit_script(script):
        return dispatch("REQUEST_SUBMIT_BATCH_JOB", make_job_description(script=script), state=STATE)

    assert "uses \\r for line breaks" in submit_script("#!/bin/sh\r#FLURM --fence\rtrue\r").text
    assert submit_script("#!/bin/sh\rtrue\r").command
    assert "uses \\r for line breaks" in table.script_warnings("#!/bin/sh\rtrue\r")[0]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("--heartbeat-file=run#1 --fence", {"heartbeat_file": "run#1", "fence": True}),
        ("--heartbeat-file run#1 # --fence", {"heartbeat_file": "run#1"}),
        ("--retries=3# it's a comment", {"retries": 3}),
    ],
)
def test_hash_inside_a_value_hides_no_option(text, expected):
    assert table.parse_arguments(text).given() == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("--retries=3#x --fence", "invalid value '3#x'"),
        ("--retrys=2", "unknown option '--retrys'"),
        ("\u2013retries=2", "unknown option"),
        ("--retries=-1", "invalid value '-1' for --retries"),
        ("--retries=1001", "from 0 to 1000"),
        ("--retries --fence", "needs a value"),
        ("--retry-on=0", "exit codes from 1 to 255"),
        ("--stall-timeout=999d", "up to a year"),
        ("--fence=no", "takes no value"),
        ("--heartbeat-file='a", "unmatched quote"),
        pytest.param("--fence " * 2000, "longer than", id="long"),
    ],
)
def test_rejection_names_the_line(text, message):
    rejection = submit(f"\n#FLURM {text}")
    assert rejection.text.startswith("#FLURM on line 3 of the script: ") and message in rejection.text


@pytest.mark.parametrize(
    ("text", "message"),
    [("--retries=1", "--no-requeue"), ("--retry-on=oom", "need --retries"), ("--heartbeat-file=a", "--stall-timeout")],
)
def test_option_without_effect_is_rejected(text, message):
    assert message in submit(f"#FLURM {text}", requeue=0).text


def test_command_line_overrides_script_which_overrides_partition():
    command_line = [f"{table.SPANK_PREFIX}--retries=3"]
    options = options_of("#FLURM --retries=2 --no-fence", WITH_DEFAULTS, spank_job_env=command_line)
    assert options == FaultTolerance(retries=3, retry_delay_s=1, fence=False)


@pytest.mark.parametrize("fields", [{"requeue": 0}, {"partition": "long,debug"}])
def test_no_requeue_and_other_partitions_get_no_defaults(fields):
    assert options_of("", WITH_DEFAULTS, **fields) is NO_FAULT_TOLERANCE


def test_retries_override_job_requeue_setting():
    assert submit("#FLURM --retries=1", replace(CONFIG, job_requeue=False)).command.spec.requeue


def test_heterogeneous_job_has_the_options_of_its_first_component_and_cannot_be_fenced():
    def submit_het(script):
        components = wire.JobDescriptionList([make_job_description(script=script) for _ in range(2)])
        return dispatch("REQUEST_SUBMIT_BATCH_HET_JOB", components, state=STATE, config=WITH_DEFAULTS)

    assert "a heterogeneous job cannot" in submit_het("#!/bin/sh\n#FLURM --retries=1").text
    command = submit_het("#!/bin/sh\n#FLURM --no-fence").command
    assert [item.spec.fault_tolerance.retries for item in (command, *command.other_components)] == [1, None]


def test_retries_make_all_components_of_a_heterogeneous_job_requeueable():
    components = [make_job_description(script=script) for script in ("#!/bin/sh\n#FLURM --retries=1", None)]
    request, config = wire.JobDescriptionList(components), replace(CONFIG, job_requeue=False)
    command = dispatch("REQUEST_SUBMIT_BATCH_HET_JOB", request, state=STATE, config=config).command
    assert command.other_components[0].spec.requeue


def test_crontab_refuses_options():
    request = wire.CrontabUpdateRequest(crontab="\n#FLURM --retries=1\n@daily true\n", uid=ALICE, gid=ALICE)
    _, response = dispatch("REQUEST_UPDATE_CRONTAB", request, state=STATE, config=replace(CONFIG, scron_enable=True))
    assert response.failed_lines == "2-2" and "a scrontab job cannot" in response.err_msg


def test_defaults_combine_with_slurm_conf(tmp_path):
    (tmp_path / "slurm.conf").write_text(
        "ClusterName=c\nSlurmctldHost=localhost\nNodeName=n1\nPartitionName=p Nodes=n1\n"
    )
    path, text = tmp_path / "flurm.toml", '[flurm]\nslurm_conf = "slurm.conf"\n[flurm.partition_defaults.p]\n'
    path.write_text(text + 'retries = 2\nretry_on = ["oom", 75]\n[flurm.partition_defaults.typo]')
    config = load(path)
    assert config.partition_defaults["p"] == "--retries=2 --retry-on=oom,75"
    assert any("partition_defaults.typo" in warning for warning in config.warnings)
    path.write_text(text + "retries = true")
    with pytest.raises(ConfigError, match=r"4.*partition_defaults\.p\.retries"):
        load(path)


def test_only_owner_and_administrators_get_a_submission_that_gives_the_same_job():
    blobs = FakeBlobStore()
    record = make_job_description(
        argv=["a"], cpus_per_task=2, nice=2**31 + 5, spank_job_env=[f"{table.SPANK_PREFIX}--retries=3"]
    )

    def accept(description, uid):
        return apply(
            STATE, dispatch("REQUEST_SUBMIT_BATCH_JOB", description, uid, state=STATE, blobs=blobs).command
        ).cluster

    state, request = accept(record, ALICE), wire.JobIdRequest(job_id=1, show_flags=ShowFlag.SUBMISSION)
    assert dispatch("REQUEST_BATCH_SCRIPT", request, BOB, state=state, blobs=blobs).code is Refusal.USER_ID_MISSING
    for uid in (ALICE, ROOT):
        _, reply = dispatch("REQUEST_BATCH_SCRIPT", request, uid, state=state, blobs=blobs)
        assert accept(wire.JobDescription(**json.loads(reply.data)["description"]), uid).jobs[1] == state.jobs[1]


def lab_state(*, has_slurmd=False, has_lab_defaults=True):
    facts = NodeFacts(cpus=64, real_memory_mib=1 << 20, is_flurm=not has_slurmd, supervises_runs=not has_slurmd)
    nodes = STATE.nodes.update({name: node.with_(facts=facts) for name, node in STATE.nodes.items()})
    settings = STATE.settings.with_(has_lab_defaults=has_lab_defaults)
    return STATE.with_(nodes=nodes, settings=settings, daemons_version=1000 + has_slurmd)


def dispatch_with_voters(message, record, state, voters):
    members = Configuration(tuple(f"c{number}" for number in range(voters)), learners=("learner",))
    context = dataclasses.replace(make_request_context(state=state), members=members)
    return dispatch_request(MessageType[message], record, context)


@pytest.mark.parametrize(
    ("options", "voters", "site", "fence"),
    [
        ("--retries=2", 3, {}, True),
        ("--retries=2", 5, {}, True),
        ("--retries=2", 2, {}, None),
        ("--retries=2", 1, {}, None),
        ("--retries=2", 3, {"has_lab_defaults": False}, None),
        ("--retries=2", 3, {"has_slurmd": True}, None),
        ("--retries=2 --no-fence", 3, {}, False),
        ("--retries=0", 3, {}, None),
        ("--stall-timeout=5", 3, {}, None),
        ("--fence", 1, {}, True),
        ("--no-fence", 1, {}, False),
        ("--no-fence", 1, {"has_lab_defaults": False}, None),
    ],
)
def test_retries_imply_fencing_if_any_one_controller_may_stop(options, voters, site, fence):
    record = make_job_description(script=f"#!/bin/sh\n#FLURM {options}\ntrue\n")
    call = dispatch_with_voters("REQUEST_SUBMIT_BATCH_JOB", record, lab_state(**site), voters)
    assert call.command.spec.fault_tolerance.fence is fence


def test_heterogeneous_job_with_retries_is_accepted_without_fencing():
    leader = make_job_description(script="#!/bin/sh\n#FLURM --retries=2\ntrue\n")
    record = wire.JobDescriptionList([leader, make_job_description(script=None)])
    call = dispatch_with_voters("REQUEST_SUBMIT_BATCH_HET_JOB", record, lab_state(), 3)
    assert call.command.spec.fault_tolerance == FaultTolerance(retries=2)


def test_job_options_has_one_field_for_each_option():
    assert {option.field for option in table.BY_ARGUMENT.values()} == {*table.JobOptions.__struct_fields__}


@pytest.mark.parametrize(
    ("comment", "retries"),
    [(None, None), ("a note", None), ("#FLURM --retries=0 --fence", 0), ("#FLURM --retries=2 --of-a-later-release", 2)],
)
def test_reported_retries_are_read_despite_unknown_words(comment, retries):
    assert table.reported_fault_tolerance(comment).retries == retries
