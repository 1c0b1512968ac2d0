"""Command lines, times and batch script directives are parsed as in Slurm's programs."""

import re
import time

import pytest

from flurm.client import main as client
from flurm.client.accounting.connection import parse_past_time
from flurm.client.accounting.table import match_keyword
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.main import run
from flurm.client.options import UsageError, parse
from flurm.client.salloc.command import OPTIONS as SALLOC
from flurm.client.sbatch.directives import parse_directives
from flurm.client.sbatch.options import OPTIONS, options_from_env, resolve_options
from flurm.client.sbcast.command import OPTIONS as SBCAST
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.update import parse_update
from flurm.client.scontrol.update_partition import parse_partition_update
from flurm.client.sinfo import command as sinfo
from flurm.client.sinfo.groups import node_cpus
from flurm.client.squeue import command as squeue
from flurm.client.squeue.command import OPTIONS as SQUEUE
from flurm.client.srun.options import effective_options
from flurm.rest.codecs import PAST_TIME
from flurm.slurm.times import parse_minutes, parse_timestamp
from protocol.auth import MungeKey, Signer
from protocol.constants import INFINITE, MessageType, NodeState, NodeStateFlag
from protocol.messages import JobDescription, NodeInfo


def test_the_first_operand_ends_the_options_of_sbatch():
    options, operands = parse("sbatch", OPTIONS, ["-n2", "--job-name", "x", "job.sh", "-n", "9"], stop_at_operand=True)
    assert options == [("ntasks", "2"), ("job_name", "x")]
    assert operands == ["job.sh", "-n", "9"]


@pytest.mark.parametrize(
    ("value", "is_on"),
    [
        *((each, True) for each in ("", "1", "10", "yes")),
        *((each, False) for each in ("0", "00", "no", "False", "off")),
    ],
)
def test_false_env_value_does_not_enable_flag(value: str, is_on: bool):
    assert bool(options_from_env({"SBATCH_WAIT": value})) == is_on
    assert ("exact" in effective_options([], {"SLURM_EXACT": value})) == is_on


def test_gpus_per_socket_variable_applies_to_jobs_but_not_steps():
    assert options_from_env({"SBATCH_GPUS_PER_SOCKET": "1"}) == [("gpus_per_socket", "1")]
    assert options_from_env({"SALLOC_GPUS_PER_SOCKET": "1"}, SALLOC) == [("gpus_per_socket", "1")]
    assert effective_options([], {"SLURM_GPUS_PER_SOCKET": "1"})["gpus_per_socket"] == "1"
    assert "gpus_per_socket" not in effective_options([], {"SLURM_GPUS_PER_SOCKET": "1", "SLURM_JOB_ID": "7"})


def test_exclusive_accepts_exclusive_as_value():
    assert resolve_options(dict(options_from_env({"SBATCH_EXCLUSIVE": "exclusive"})), {}) == {"exclusive": None}
    assert effective_options([("exclusive", "Exclusive")], {}) == effective_options([("exclusive", None)], {})


@pytest.mark.parametrize("command", [squeue, sinfo])
def test_last_of_all_and_hide_wins(monkeypatch, command):
    assert not command.parse_request(["-a", "--hide"]).has("all")
    assert command.parse_request(["--hide", "-a"]).has("all")
    monkeypatch.setenv("SQUEUE_ALL", "1")
    monkeypatch.setenv("SINFO_ALL", "1")
    assert command.parse_request([]).has("all")
    assert not command.parse_request(["--hide"]).has("all")


def test_sinfo_all_overrides_partition_variable(monkeypatch):
    monkeypatch.setenv("SINFO_PARTITION", "long")
    assert sinfo.parse_request([]).has("partition")
    assert not sinfo.parse_request(["-a"]).has("partition")


@pytest.mark.parametrize("extra_args", [[], ["comment=x"]])
def test_job_name_before_job_id_renames_job(extra_args):
    change = parse_update(["JobName=new", *extra_args, "JobId=7"], 0)
    assert (change.record.job_id_str, change.record.name, change.by_name) == ("7", "new", False)
    assert parse_update(["JobName=old", "comment=x"], 0).by_name


def test_acct_is_short_for_account():
    assert (
        match_keyword("Acct", {"user": 1, "account": 2}, "entity")
        == match_keyword("acct", {"accounts": 2}, "option")
        == 2
    )


@pytest.mark.parametrize("value", ["off", "no"])
def test_no_kill_can_be_turned_off(value):
    assert "no_kill" in effective_options([], {"SLURM_NO_KILL": ""})
    assert "no_kill" not in effective_options([("no_kill", value)], {"SLURM_NO_KILL": ""})
    assert "no_kill" not in effective_options([], {"SLURM_NO_KILL": value})


def test_some_variables_apply_regardless_of_value_as_in_slurm():
    assert "overlap" in effective_options([], {"SLURM_OVERLAP": "0"})
    assert options_from_env({"SBCAST_FORCE": "0"}, SBCAST) == [("force", "0")]
    assert effective_options([], {"SLURM_KILL_BAD_EXIT": "0"})["kill_on_bad_exit"] == "0"


def test_long_options_accept_unique_prefixes():
    assert parse("squeue", SQUEUE, ["--sort=i", "--noh"])[0] == [("sort", "i"), ("noheader", None)]
    with pytest.raises(UsageError, match="option '--sta=x' is ambiguous; possibilities: '--start' '--states'"):
        parse("squeue", SQUEUE, ["--sta=x"])


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["--nosuch"], "squeue: unrecognized option '--nosuch'"),
        (["-y"], "squeue: invalid option -- 'y'"),
        (["-n"], "squeue: option requires an argument -- 'n'"),
        (["--long=1"], "squeue: option '--long' doesn't allow an argument"),
    ],
)
def test_usage_errors_match_getopt(argv: list[str], message: str):
    with pytest.raises(UsageError) as caught:
        parse("squeue", SQUEUE, argv)
    assert str(caught.value) == f'{message}\nTry "squeue --help" for more information'


def test_directives_end_at_first_command():
    script = '#!/bin/sh\n#SBATCH -J "two words" -n 2 # why\n\n #SBATCH -q no\n#SBATCH --mem=1G\necho\n#SBATCH -t 5\n'
    assert parse_directives(script) == [("job_name", "two words"), ("ntasks", "2"), ("mem", "1G")]


@pytest.mark.parametrize(
    ("line", "comment"),
    [
        (" --comment='a b' -J x", "a b"),
        (' --comment="a # b" # note', "a # b"),
        (" --comment=a#b", "a"),
        ("--comment=x", "x"),
        ("\t--comment=tab", "tab"),
        (" --comment x", "x"),
        (" --comment=x  \\", "x"),
        (" --comment='it''s'", "its"),
        (' --comment="say \\"hi\\""', 'say "hi"'),
        (' --comment="it\'s"', "it's"),
        (" --comment=a\\nb", "anb"),
        (r" --comment=a\#b#c", "a#b"),
        (r" --comment=a\\#b", "a\\"),
        (r" --comment=a\ b", "a b"),
        (r" --comment=it\'s", "it's"),
        (r" --comment='a\b'", "ab"),
        (" --comm=short", "short"),
        (" --comment=$HOME", "$HOME"),
        (" --comment=été", "été"),
        (" --comment=実験\u3000一", "実験\u3000一"),
        (" --comment=x #SBATCH -J y", "x"),
        (' --comment=""', ""),
        (" --comment=''x", "x"),
    ],
)
def test_directive_is_tokenised_like_sbatch(line: str, comment: str):
    """The expected values were observed with Debian's sbatch 22.05."""
    assert dict(parse_directives(f"#!/bin/sh\n#SBATCH{line}\n"))["comment"] == comment


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (" --job-name=Big simulation", "sbatch: error: Invalid directive found in batch script: simulation"),
        (" -t 3      (the limit)", "sbatch: error: Invalid directive found in batch script: (the"),
        (" —job-name=dash", "sbatch: error: Invalid directive found in batch script: —job-name=dash"),
        (" --comment=“two words”", "sbatch: error: Invalid directive found in batch script: words”"),
        (' --job-name="probe', 'sbatch: fatal: job.sh: line 2: Unmatched `"` in [--job-name="probe]'),
        (" -o my out.txt", "sbatch: error: Invalid directive found in batch script: out.txt"),
        (" --comment = x", "sbatch: error: Invalid directive found in batch script: x"),
        (" -- --comment=x", "sbatch: error: Invalid directive found in batch script: --comment=x"),
        (" --nope", "sbatch: unrecognized option '--nope'"),
        (" job", "sbatch: error: Invalid directive found in batch script: job"),
        (" -J a stray", "sbatch: error: Invalid directive found in batch script: stray"),
        (" --comment=x; true", "sbatch: error: Invalid directive found in batch script: true"),
    ],
)
def test_invalid_directive_is_rejected_with_sbatch_message(line: str, message: str):
    with pytest.raises((CommandError, UsageError)) as refused:
        parse_directives(f"#!/bin/bash\n#SBATCH{line}\n", "job.sh")
    assert str(refused.value).splitlines()[0].strip() == message


@pytest.mark.parametrize(
    ("line", "options"),
    [
        ("-N x -q long -A acc -p 5", {"job_name": "x", "partition": "long", "account": "acc", "nice": "5"}),
        ("-l nodes=2:ppn=3,walltime=60", {"nodes": "2", "ntasks": "6", "time": "60"}),
        ("-l nodes=n1+n2", {"nodes": "2", "nodelist": "n1,n2"}),
        ("-l select=2:ncpus=4:mem=1gb", {"nodes": "2", "mincpus": "4", "mem": "1gb"}),
        ("-m abe -M alice", {"mail_type": "FAIL,BEGIN,END", "mail_user": "alice"}),
        ("-j oe -o a.out -V -r n", {"output": "a.out", "no_requeue": None}),
        ("-t 1-3 -W depend=afterok:7 -h", {"array": "1-3", "dependency": "afterok:7", "hold": None}),
    ],
)
def test_pbs_directives_are_translated(line: str, options: dict[str, str | None]):
    script = f"#!/bin/sh\n#PBS {line}\n#SBATCH -J other\n"
    assert dict(parse_directives(script)) == {"job_name": "other", **options}
    assert parse_directives(script + "#SBATCH --ignore-pbs\n") == [("job_name", "other"), ("ignore_pbs", None)]


@pytest.mark.parametrize(
    ("text", "minutes"),
    [("90", 90), ("1:30", 2), ("1:30:00", 90), ("1-2", 1560), ("1-2:30", 1590), ("0:01", 1), ("infinite", INFINITE)],
)
def test_time_limit_is_parsed(text: str, minutes: int):
    assert parse_minutes(text) == minutes


@pytest.mark.parametrize("text", ["never", "1:2:3:4", "", "-5", "1-"])
def test_invalid_time_limit_is_rejected(text: str):
    with pytest.raises(ValueError):
        parse_minutes(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("12/21", "2027-12-21T00:00:00"),
        ("12/23", "2026-12-23T00:00:00"),
        ("12/22", "2027-12-22T00:00:00"),
        ("12/22-23:59", "2026-12-22T23:59:00"),
        ("12/22-01:00", "2027-12-22T01:00:00"),
        ("2/30", "2027-03-02T00:00:00"),
        ("02/29/2028", None),
        ("20/01/2027", None),
        ("2027-13-01", None),
        ("2027-02-30", "2027-03-02T00:00:00"),
        ("2027-01-20T8:05", "2027-01-20T08:05:00"),
        ("2027-01-20 08:05", "2027-01-20T08:05:00"),
        ("01/20/27-16:00", "2027-01-20T16:00:00"),
        ("01.20.27", "2027-01-20T00:00:00"),
        ("20.01.27", None),
        ("0120", "2027-01-20T00:00:00"),
        ("012027-16:00", "2027-01-20T16:00:00"),
        ("16:00 01/20/27", "2027-01-20T16:00:00"),
        ("16:00", "2026-12-23T16:00:00"),
        ("4pm", None),
        ("4:30pm", "2026-12-23T16:30:00"),
        ("13:00pm", None),
        ("24:00", None),
        ("midnight", "2026-12-23T00:00:00"),
        ("NOON", "2026-12-23T12:00:00"),
        ("noon tomorrow", "2026-12-23T12:00:00"),
        ("Tomorrow", None),
        ("tomorrowT16:00", "2026-12-23T16:00:00"),
        ("now+2hours", "2026-12-22T23:33:00"),
        ("now+1min", None),
        ("now+ 1 hour", "2026-12-22T22:33:00"),
        ("uts1900000000", "2030-03-17T17:46:40"),
        ("uts1", None),
        ("", None),
        ("2026", None),
        ("16:0", None),
        ("0/5", None),
        ("12/24 12/25", "2026-12-25T00:00:00"),
        ("01/01/00", "2027-01-01T00:00:00"),
    ],
)
def test_timestamp_is_parsed_like_slurm(text: str, expected: str | None, monkeypatch: pytest.MonkeyPatch):
    """The expected values are from Debian's sbatch 22.05 on the evening of 22 December 2026.

    None means that the text is rejected.
    """
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    now_s = 1797975180
    if expected is None:
        with pytest.raises(ValueError):
            parse_timestamp(text, now_s)
    else:
        assert time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(parse_timestamp(text, now_s))) == expected


@pytest.mark.parametrize("text", ["2027-03-01T10:00:00-05:00", "2027-03-01 10:00 -05:00", "2027-03-01T10:00:00+05:00"])
def test_utc_offset_is_not_mistaken_for_time_of_day(text):
    """`date -Is` prints such offsets. Slurm's commands misread -05:00 as five in the morning."""
    with pytest.raises(ValueError):
        parse_timestamp(text, 1797975180)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2026-12-22", "2026-12-22T00:00:00"),
        ("today", "2026-12-22T00:00:00"),
        ("midnight", "2026-12-22T00:00:00"),
        ("noon", "2026-12-22T12:00:00"),
        ("23:00", "2026-12-22T23:00:00"),
        ("12.01", "2026-12-01T00:00:00"),
        ("12/01-10:00", "2026-12-01T10:00:00"),
        ("12/31", "2026-12-31T00:00:00"),
    ],
)
def test_accounting_timestamp_does_not_roll_forward(text, expected, monkeypatch):
    """ReFrame queries sacct for jobs since today's date, and hangs if that date is taken to mean now."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    monkeypatch.setattr(time, "time", lambda: 1797975180.0)
    for timestamp_s in (parse_past_time(text), PAST_TIME.read(text, None)):
        assert time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(timestamp_s)) == expected


@pytest.mark.parametrize(
    ("text", "expected"), [("12/31", "2026-12-31"), ("0201", "2026-02-01"), ("01/15", "2027-01-15")]
)
def test_accounting_date_in_later_month_refers_to_last_year(text, expected):
    timestamp_s = parse_timestamp(text, time.mktime((2027, 1, 2, 10, 0, 0, 0, 0, -1)), past=True)
    assert time.strftime("%Y-%m-%d", time.localtime(timestamp_s)) == expected


@pytest.mark.parametrize("name", ["sacct", "sacctmgr", "sbatch", "sdiag", "srun", "sstat"])
def test_h_prints_help_unless_it_has_another_meaning(name, capsys):
    assert run(name, ["-h"]) == 0
    assert capsys.readouterr().out.startswith(f"Usage: {name} ")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("squeue -w v[", "squeue: error: Invalid node name"),
        ("sinfo -n v[", "sinfo: error: Invalid node name"),
        ("sinfo -i x", "sinfo: error: Error: invalid entry for --iterate=x"),
        ("scontrol show hostlist /no/such", "Can not open /no/such"),
    ],
)
def test_invalid_argument_is_reported_before_contacting_controller(line: str, message: str, capsys):
    name, *argv = line.split()
    assert run(name, argv) == 1
    assert capsys.readouterr().err.startswith(message)


def test_out_of_range_error_names_the_field():
    controller = ControllerClient([("127.0.0.1", 1)], Signer(MungeKey(bytes(64)), 0, 0))
    with pytest.raises(CommandError, match="time limit is out of range"):
        controller.request(MessageType.REQUEST_SUBMIT_BATCH_JOB, JobDescription(time_limit=99999999999))


@pytest.mark.parametrize(("sign", "sent"), [("", "a,b[1,3]"), ("+", "+a,+b[1,3]"), ("-", "-a,-b[1,3]")])
def test_partition_node_change_prefixes_each_entry_with_sign(sign, sent):
    assert parse_partition_update(Pair("PartitionName", "p"), [Pair("Nodes", "a,b[1,3]", sign)]).nodes == sent


def test_sinfo_counts_a_node_that_has_not_registered_yet_as_idle():
    assert node_cpus(NodeInfo(cpus=2, node_state=NodeState.UNKNOWN | NodeStateFlag.NO_RESPOND)) == (0, 2, 0, 2)


def test_elevenses_are_at_eleven():
    assert parse_timestamp("elevenses", 1797975180) == parse_timestamp("11:00", 1797975180)


def test_sbcast_accepts_compress_and_prints_options_if_verbose(capfd):
    assert client.run("sbcast", ["-vC", "--compress=lz4", "one"]) == 1
    assert re.search("compress +: lz4.*Need two file names", capfd.readouterr().err, re.S)
