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
def test_each_line_stands_behind_the_options(monkeypatch, text, commands):
    monkeypatch.setattr("sys.stdin", io.StringIO(text))
    seen = []
    assert prompt.serve("scontrol", command.OPTIONS, ["-a"], lambda words: seen.append(words) or 0) == 0
    assert seen == [["-a", *each] for each in commands]


@pytest.mark.parametrize(("line", "told"), [("nope", "invalid keyword"), ("u reason=it's", "unterminated quote")])
def test_a_line_that_fails_decides_the_status_and_holds_up_no_other(monkeypatch, capsys, line, told):
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{line}\nshow hostnames n[1-2]\n"))
    assert command.run([], lambda: None) == 1
    out, err = capsys.readouterr()
    assert out == f"scontrol: {line}\nscontrol: show hostnames n[1-2]\nn1\nn2\nscontrol: \n" and told in err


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
def test_no_comment_or_option_is_taken_for_a_name(monkeypatch, text, commands):
    monkeypatch.setattr("sys.stdin", io.StringIO(text))
    seen = []
    prompt.serve("scontrol", command.OPTIONS, [], lambda words: seen.append(words) or 0)
    assert seen == commands


def test_all_takes_a_hide_back(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("hide\nall\nshow job\nhide\nshow job\n"))
    seen = []
    monkeypatch.setattr(command, "_dispatch", lambda name, words, settings, _: seen.append(settings.all) or 0)
    command.run([], lambda: None)
    assert seen == [True, False]


@pytest.mark.parametrize("asked", ["help", "--help"])
@pytest.mark.parametrize(
    ("program", "word"), [("scontrol", "requeue"), ("sacctmgr", "runaway"), ("sreport", "TopUsage")]
)
def test_help_names_the_commands(capsys, program, word, asked):
    assert main.run(program, [asked]) == 0 and word in capsys.readouterr().out


def test_lines_behind_cluster_go_to_that_cluster_and_never_home(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("cluster far\nshow hostnames a\nCluster near\nshow hostnames a\n"))
    asked = []
    monkeypatch.setattr(command.clusters, "one", lambda _, named, home: asked.append(named.get("clusters")))
    assert command.run([], lambda: None) == 0
    assert asked == [None, "far", "near"]


@pytest.mark.parametrize("line", ["cluster", "cluster far near"])
def test_nothing_is_done_behind_a_cluster_that_is_not_understood(monkeypatch, capsys, line):
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{line}\nshow hostnames n[1-2]\n"))
    with pytest.raises(CommandError, match="`cluster` requires exactly one value"):
        command.run([], lambda: None)
    assert "n1" not in capsys.readouterr().out


def test_time_sets_the_unit_of_the_reports_that_follow(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("time percent\ncluster utilization\n"))
    seen, run = [], sreport.run
    monkeypatch.setattr(sreport, "run", lambda line, _: seen.append(line) or 0)
    assert run([], lambda: None) == 0
    assert seen == [["-t", "percent", "--", "cluster", "utilization"]]


@pytest.mark.parametrize(
    ("program", "text", "commands"),
    [
        ("scontrol", "o\ndet\nshow\nex\nshutdown", [["--oneliner", "--details", "--", "show"]]),
        ("scontrol", "al\nHI\nverb\nd x", [["--all", "--hide", "--verbose", "--", "d", "x"]]),
        ("sacctmgr", "read\nass\nlist", [["--readonly", "--associations", "--", "list"]]),
        ("sreport", "loc\njob\ne\nuser", [["--local", "--", "job"]]),
    ],
)
def test_a_word_that_stands_alone_may_be_shortened(monkeypatch, program, text, commands):
    monkeypatch.setattr("sys.stdin", io.StringIO(text))
    seen = []
    assert prompt.serve(program, main.options_of(program), [], lambda line: seen.append(line) or 0) == 0
    assert seen == commands


@pytest.mark.parametrize("program", ["scontrol", "sacctmgr", "sreport"])
@pytest.mark.parametrize(("word", "said"), [("he", "Usage: "), ("vers", main.VERSION_TEXT)])
def test_so_may_help_and_version(capsys, program, word, said):
    assert main.run(program, [word]) == 0 and capsys.readouterr().out.startswith(said)
