"""Commands that scontrol, sacctmgr and sreport read from their standard input."""

import io

import pytest

from flurm.client import prompt
from flurm.client.scontrol import command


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


@pytest.mark.parametrize(("line", "told"), [("nope", "invalid keyword"), ("u reason=it's", "a quote is not closed")])
def test_a_line_that_fails_decides_the_status_and_holds_up_no_other(monkeypatch, capsys, line, told):
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{line}\nshow hostnames n[1-2]\n"))
    assert command.run([], lambda: None) == 1
    out, err = capsys.readouterr()
    assert out == f"scontrol: {line}\nscontrol: show hostnames n[1-2]\nn1\nn2\nscontrol: \n" and told in err
