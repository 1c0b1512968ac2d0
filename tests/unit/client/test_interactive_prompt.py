"""Commands that scontrol, sacctmgr and sreport read from their standard input."""

import io

import pytest

from flurm.client import main, prompt
from flurm.client.errors import CommandError
from flurm.client.scontrol import command
from flurm.client.sreport import command as sreport


@pytest.mark.parametrize(
    ("text", "commands"),
    [
        ("ping\n\n # no\n!!\nping 2", [["--", "ping"], ["--", "ping", "2"]]),
        ("\ufeffping\r\n!!\r\n", [["--", "ping"]] * 2),
        ("u reason='a b' comment=#1\\x -5", [["--", "u", "reason=a b", "comment=#1\\x", "-5"]]),
        ("oneliner\nshow\nexit\nshutdown\n", [["--oneliner", "--", "show"]]),
    ],
)
def test_each_line_is_appended_to_command_line_options(monkeypatch, text, commands):
    monkeypatch.setattr("sys.stdin", io.StringIO(text))
    calls = []
    assert prompt.run_interactive("scontrol", command.OPTIONS, ["-a"], lambda args: calls.append(args) or 0) == 0
    assert calls == [["-a", *expected] for expected in commands]


@pytest.mark.parametrize(("line", "message"), [("nope", "invalid keyword"), ("u reason=it's", "unterminated quote")])
def test_failed_line_sets_exit_status_and_later_lines_still_run(monkeypatch, capsys, line, message):
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{line}\nshow hostnames n[1-2]\n"))
    assert command.run([], lambda: None) == 1
    out, err = capsys.readouterr()
    assert out == f"scontrol: {line}\nscontrol: show hostnames n[1-2]\nn1\nn2\nscontrol: \n" and message in err


@pytest.mark.parametrize(
    ("text", "commands"),
    [
        ("delete ann # not ben, he's new\n", [["--", "delete", "ann"]]),
        ("u '#1' x=\"a # b\" ''#\n", [["--", "u", "#1", "x=a # b", "#"]]),
        ("show job -o\nping\n", [["show", "job", "-o"], ["--", "ping"]]),
        ("-M far\nOneliner details\nping\n", [["-M", "far", "--oneliner", "--details", "--", "ping"]]),
        ("QUIT\nshutdown\n", []),
        ("exit 0\nshutdown\n", []),
        ("shutdown --help\nshutdown -x\nhelp shutdown\nversion\n", []),
    ],
)
def test_comments_and_options_are_not_treated_as_operands(monkeypatch, text, commands):
    monkeypatch.setattr("sys.stdin", io.StringIO(text))
    calls = []
    prompt.run_interactive("scontrol", command.OPTIONS, [], lambda args: calls.append(args) or 0)
    assert calls == commands


def test_all_overrides_earlier_hide(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("hide\nall\nshow job\nhide\nshow job\n"))
    calls = []
    monkeypatch.setattr(command, "_dispatch", lambda name, args, settings, _: calls.append(settings.all) or 0)
    command.run([], lambda: None)
    assert calls == [True, False]


@pytest.mark.parametrize("arg", ["help", "--help"])
@pytest.mark.parametrize(
    ("program", "expected"), [("scontrol", "requeue"), ("sacctmgr", "runaway"), ("sreport", "TopUsage")]
)
def test_help_lists_subcommands(capsys, program, expected, arg):
    assert main.run(program, [arg]) == 0 and expected in capsys.readouterr().out


def test_cluster_command_redirects_following_lines(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("cluster far\nshow hostnames a\nCluster near\nshow hostnames a\n"))
    targets = []
    monkeypatch.setattr(
        command.cluster_selection, "single_cluster", lambda _, options, local: targets.append(options.get("clusters"))
    )
    assert command.run([], lambda: None) == 0
    assert targets == [None, "far", "near"]


@pytest.mark.parametrize("line", ["cluster", "cluster far near"])
def test_malformed_cluster_command_aborts_session(monkeypatch, capsys, line):
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{line}\nshow hostnames n[1-2]\n"))
    with pytest.raises(CommandError, match="`cluster` requires exactly one value"):
        command.run([], lambda: None)
    assert "n1" not in capsys.readouterr().out


def test_time_sets_the_unit_of_the_reports_that_follow(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("time percent\ncluster utilization\n"))
    calls, run = [], sreport.run
    monkeypatch.setattr(sreport, "run", lambda line, _: calls.append(line) or 0)
    assert run([], lambda: None) == 0
    assert calls == [["-t", "percent", "--", "cluster", "utilization"]]


@pytest.mark.parametrize(
    ("program", "text", "commands"),
    [
        ("scontrol", "o\ndet\nshow\nex\nshutdown", [["--oneliner", "--details", "--", "show"]]),
        ("scontrol", "al\nHI\nverb\nd x", [["--all", "--hide", "--verbose", "--", "d", "x"]]),
        ("sacctmgr", "read\nass\nlist", [["--readonly", "--associations", "--", "list"]]),
        ("sreport", "loc\njob\ne\nuser", [["--local", "--", "job"]]),
    ],
)
def test_standalone_keywords_can_be_abbreviated(monkeypatch, program, text, commands):
    monkeypatch.setattr("sys.stdin", io.StringIO(text))
    calls = []
    assert prompt.run_interactive(program, main.command_options(program), [], lambda line: calls.append(line) or 0) == 0
    assert calls == commands


@pytest.mark.parametrize("program", ["scontrol", "sacctmgr", "sreport"])
@pytest.mark.parametrize(("arg", "prefix"), [("he", "Usage: "), ("vers", main.VERSION_TEXT)])
def test_help_and_version_can_be_abbreviated(capsys, program, arg, prefix):
    assert main.run(program, [arg]) == 0 and capsys.readouterr().out.startswith(prefix)
