"""Command lines, times and scripts are read as Slurm's programs read them."""

from __future__ import annotations

import re
import time

import pytest

from flurm.bridge.times import parse_minutes, parse_moment
from flurm.client import main as client
from flurm.client.accounting.asking import moment
from flurm.client.accounting.table import named
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.client.main import run
from flurm.client.options import UsageError, parse
from flurm.client.salloc.command import OPTIONS as SALLOC
from flurm.client.sbatch.directives import from_script
from flurm.client.sbatch.options import OPTIONS, from_environment, settled
from flurm.client.sbcast.command import OPTIONS as SBCAST
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.update import understand
from flurm.client.scontrol.update_partition import partition_change
from flurm.client.sinfo import command as sinfo
from flurm.client.sinfo.groups import node_cpus
from flurm.client.squeue import command as squeue
from flurm.client.squeue.command import OPTIONS as SQUEUE
from flurm.client.srun.options import in_force
from flurm.rest.kinds import PAST
from protocol.auth import MungeKey, Signer
from protocol.constants import INFINITE, MessageType, NodeState, NodeStateFlag
from protocol.messages import JobDescription, NodeInfo


def test_the_first_operand_ends_the_options_of_sbatch():
    given, operands = parse("sbatch", OPTIONS, ["-n2", "--job-name", "x", "job.sh", "-n", "9"], operands_end=True)
    assert given == [("ntasks", "2"), ("job_name", "x")]
    assert operands == ["job.sh", "-n", "9"]


@pytest.mark.parametrize(
    ("value", "is_on"),
    [
        *((each, True) for each in ("", "1", "10", "yes")),
        *((each, False) for each in ("0", "00", "no", "False", "off")),
    ],
)
def test_a_variable_that_says_no_does_not_turn_its_switch_on(value: str, is_on: bool):
    assert bool(from_environment({"SBATCH_WAIT": value})) == is_on
    assert ("exact" in in_force([], {"SLURM_EXACT": value})) == is_on


def test_variables_ask_for_cards_on_each_socket_but_not_for_a_step_of_a_job():
    assert from_environment({"SBATCH_GPUS_PER_SOCKET": "1"}) == [("gpus_per_socket", "1")]
    assert from_environment({"SALLOC_GPUS_PER_SOCKET": "1"}, SALLOC) == [("gpus_per_socket", "1")]
    assert in_force([], {"SLURM_GPUS_PER_SOCKET": "1"})["gpus_per_socket"] == "1"
    assert "gpus_per_socket" not in in_force([], {"SLURM_GPUS_PER_SOCKET": "1", "SLURM_JOB_ID": "7"})


def test_exclusive_may_be_said_by_its_own_name():
    assert settled(dict(from_environment({"SBATCH_EXCLUSIVE": "exclusive"})), {}) == {"exclusive": None}
    assert in_force([("exclusive", "Exclusive")], {}) == in_force([("exclusive", None)], {})


@pytest.mark.parametrize("command", [squeue, sinfo])
def test_of_all_and_hide_the_last_counts(monkeypatch, command):
    assert not command.understand(["-a", "--hide"]).has("all")
    assert command.understand(["--hide", "-a"]).has("all")
    monkeypatch.setenv("SQUEUE_ALL", "1")
    monkeypatch.setenv("SINFO_ALL", "1")
    assert command.understand([]).has("all")
    assert not command.understand(["--hide"]).has("all")


def test_sinfo_all_counts_before_the_partition_of_a_variable(monkeypatch):
    monkeypatch.setenv("SINFO_PARTITION", "long")
    assert sinfo.understand([]).has("partition")
    assert not sinfo.understand(["-a"]).has("partition")


@pytest.mark.parametrize("more", [[], ["comment=x"]])
def test_a_name_before_a_jobs_id_is_its_new_name(more):
    change = understand(["JobName=new", *more, "JobId=7"], 0)
    assert (change.record.job_id_str, change.record.name, change.by_name) == ("7", "new", False)
    assert understand(["JobName=old", "comment=x"], 0).by_name


def test_acct_is_short_for_account():
    assert named("Acct", {"user": 1, "account": 2}, "entity") == named("acct", {"accounts": 2}, "option") == 2


@pytest.mark.parametrize("value", ["off", "no"])
def test_a_step_that_turns_no_kill_off_does_not_have_it(value):
    assert "no_kill" in in_force([], {"SLURM_NO_KILL": ""})
    assert "no_kill" not in in_force([("no_kill", value)], {"SLURM_NO_KILL": ""})
    assert "no_kill" not in in_force([], {"SLURM_NO_KILL": value})


def test_some_variables_count_whatever_they_say_as_in_slurm():
    assert "overlap" in in_force([], {"SLURM_OVERLAP": "0"})
    assert from_environment({"SBCAST_FORCE": "0"}, SBCAST) == [("force", "0")]
    assert in_force([], {"SLURM_KILL_BAD_EXIT": "0"})["kill_on_bad_exit"] == "0"


def test_long_options_may_be_shortened_while_they_are_unique():
    assert parse("squeue", SQUEUE, ["--sort=i", "--noh"])[0] == [("sort", "i"), ("noheader", None)]
    with pytest.raises(UsageError, match="option '--sta=x' is ambiguous; possibilities: '--start' '--states'"):
        parse("squeue", SQUEUE, ["--sta=x"])


@pytest.mark.parametrize(
    ("argv", "complaint"),
    [
        (["--nosuch"], "squeue: unrecognized option '--nosuch'"),
        (["-y"], "squeue: invalid option -- 'y'"),
        (["-n"], "squeue: option requires an argument -- 'n'"),
        (["--long=1"], "squeue: option '--long' doesn't allow an argument"),
    ],
)
def test_complaints_are_those_of_getopt(argv: list[str], complaint: str):
    with pytest.raises(UsageError) as caught:
        parse("squeue", SQUEUE, argv)
    assert str(caught.value) == f'{complaint}\nTry "squeue --help" for more information'


def test_sbatch_lines_end_where_the_script_begins():
    script = '#!/bin/sh\n#SBATCH -J "two words" -n 2 # why\n\n #SBATCH -q no\n#SBATCH --mem=1G\necho\n#SBATCH -t 5\n'
    assert from_script(script) == [("job_name", "two words"), ("ntasks", "2"), ("mem", "1G")]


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
def test_a_directive_is_split_as_sbatch_does_it(line: str, comment: str):
    """As Debian's sbatch 22.05 was seen to."""
    assert dict(from_script(f"#!/bin/sh\n#SBATCH{line}\n"))["comment"] == comment


@pytest.mark.parametrize(
    ("line", "complaint"),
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
def test_what_is_no_directive_is_refused_in_the_words_of_sbatch(line: str, complaint: str):
    with pytest.raises((CommandError, UsageError)) as refused:
        from_script(f"#!/bin/bash\n#SBATCH{line}\n", "job.sh")
    assert str(refused.value).splitlines()[0].strip() == complaint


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
def test_lines_for_pbs_are_understood(line: str, options: dict[str, str | None]):
    script = f"#!/bin/sh\n#PBS {line}\n#SBATCH -J other\n"
    assert dict(from_script(script)) == {"job_name": "other", **options}
    assert from_script(script + "#SBATCH --ignore-pbs\n") == [("job_name", "other"), ("ignore_pbs", None)]


@pytest.mark.parametrize(
    ("text", "minutes"),
    [("90", 90), ("1:30", 2), ("1:30:00", 90), ("1-2", 1560), ("1-2:30", 1590), ("0:01", 1), ("infinite", INFINITE)],
)
def test_time_limits(text: str, minutes: int):
    assert parse_minutes(text) == minutes


@pytest.mark.parametrize("text", ["never", "1:2:3:4", "", "-5", "1-"])
def test_what_is_no_time_limit(text: str):
    with pytest.raises(ValueError):
        parse_minutes(text)


@pytest.mark.parametrize(
    ("text", "meant"),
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
def test_a_moment_is_the_one_that_slurm_takes_it_for(text: str, meant: str | None, monkeypatch: pytest.MonkeyPatch):
    """As Debian's sbatch 22.05 read them on the evening of 22 December 2026; None: refused."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    now_s = 1797975180
    if meant is None:
        with pytest.raises(ValueError):
            parse_moment(text, now_s)
    else:
        assert time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(parse_moment(text, now_s))) == meant


@pytest.mark.parametrize("text", ["2027-03-01T10:00:00-05:00", "2027-03-01 10:00 -05:00", "2027-03-01T10:00:00+05:00"])
def test_an_offset_from_utc_is_not_taken_for_the_time_of_day(text):
    """`date -Is` writes them. West of Greenwich Slurm's commands read five in the morning."""
    with pytest.raises(ValueError):
        parse_moment(text, 1797975180)


@pytest.mark.parametrize(
    ("text", "meant"),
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
def test_a_moment_in_the_history_is_never_put_off_to_the_next_day_or_year(text, meant, monkeypatch):
    """ReFrame asks sacct for its jobs since today's date, and waits for ever where that means now."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    monkeypatch.setattr(time, "time", lambda: 1797975180.0)
    for when_s in (moment(text), PAST.read(text, None)):
        assert time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(when_s)) == meant


@pytest.mark.parametrize(("text", "meant"), [("12/31", "2026-12-31"), ("0201", "2026-02-01"), ("01/15", "2027-01-15")])
def test_in_january_a_later_month_of_the_history_is_last_years(text, meant):
    when_s = parse_moment(text, time.mktime((2027, 1, 2, 10, 0, 0, 0, 0, -1)), looks_back=True)
    assert time.strftime("%Y-%m-%d", time.localtime(when_s)) == meant


@pytest.mark.parametrize("name", ["sacct", "sacctmgr", "sbatch", "sdiag", "srun", "sstat"])
def test_h_asks_for_help_where_it_means_nothing_else(name, capsys):
    assert run(name, ["-h"]) == 0
    assert capsys.readouterr().out.startswith(f"Usage: {name} ")


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        ("squeue -w v[", "squeue: error: Invalid node name"),
        ("sinfo -n v[", "sinfo: error: Invalid node name"),
        ("sinfo -i x", "sinfo: error: Error: invalid entry for --iterate=x"),
        ("scontrol show hostlist /no/such", "Can not open /no/such"),
    ],
)
def test_what_makes_no_sense_is_told_before_anybody_is_asked(words: str, complaint: str, capsys):
    name, *argv = words.split()
    assert run(name, argv) == 1
    assert capsys.readouterr().err.startswith(complaint)


def test_a_number_that_the_wire_has_no_room_for_is_told_by_name():
    controller = Controller([("127.0.0.1", 1)], Signer(MungeKey(bytes(64)), 0, 0))
    with pytest.raises(CommandError, match="time limit is out of range"):
        controller.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, JobDescription(time_limit=99999999999))


@pytest.mark.parametrize(("sign", "sent"), [("", "a,b[1,3]"), ("+", "+a,+b[1,3]"), ("-", "-a,-b[1,3]")])
def test_each_part_of_a_list_that_a_partition_gains_or_loses_is_sent_with_its_sign(sign, sent):
    assert partition_change(Pair("PartitionName", "p"), [Pair("Nodes", "a,b[1,3]", sign)]).nodes == sent


def test_sinfo_counts_a_node_that_has_not_registered_yet_as_idle():
    assert node_cpus(NodeInfo(cpus=2, node_state=NodeState.UNKNOWN | NodeStateFlag.NO_RESPOND)) == (0, 2, 0, 2)


def test_elevenses_are_at_eleven():
    assert parse_moment("elevenses", 1797975180) == parse_moment("11:00", 1797975180)


def test_sbcast_takes_compress_and_tells_its_options(capfd):
    assert client.run("sbcast", ["-vC", "--compress=lz4", "one"]) == 1
    assert re.search("compress +: lz4.*Need two file names", capfd.readouterr().err, re.S)
