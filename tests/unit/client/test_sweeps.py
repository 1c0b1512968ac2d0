"""The parameters of a sweep, and the script that gives them to each task."""

import json
import subprocess
import sys

import pytest

from flurm.api import options
from flurm.client.errors import CommandError
from flurm.client.sweeps.csv_rows import read_axis
from flurm.client.sweeps.parameters import Axis, Sweep, build_sweep, parse_grid
from flurm.client.sweeps.script import build_script, parse_sweep

AWKWARD = ["a  b", "*", "$(touch ran)", "`touch ran`; touch ran", "it's", '"', "\\", "", "-n", "é", "x;;\n1) y", "{x}"]
PRINT = [sys.executable, "-ISc", "import sys, json; print(json.dumps(sys.argv[1:]))"]


def grid(*texts):
    return build_sweep([parse_grid(text) for text in texts])


def run_task(sweep, command, task, cwd, shell="sh"):
    script = build_script(sweep, command, is_shell_line=len(command) == 1)
    env = {"SLURM_ARRAY_TASK_ID": str(task), "PATH": "/usr/bin:/bin"}
    return subprocess.run(
        [shell, "-c", script.text], env=env, cwd=cwd, capture_output=True, text=True, check=True
    ).stdout


def test_each_task_gets_the_parameters_that_the_results_show(tmp_path):
    sweep = build_sweep([Axis(["model", "size"], [["a", "1"], ["b", "2"]]), parse_grid(r"dims=8\,8,16,32")])
    got = [run_task(sweep, ["echo", "{model}{size}", "{dims}"], task, tmp_path).strip() for task in range(1, 7)]
    assert got == ["a1 8,8", "a1 16", "a1 32", "b2 8,8", "b2 16", "b2 32"]
    assert got == ["{model}{size} {dims}".format(**sweep.parameters_of(task)) for task in range(1, 7)]


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize(
    "command",
    [
        ["printf", "[%s]", "{x}", "<{x}>", "it's {x}"],
        ["""printf [%s] {x} '<{x}>' "it's {x}" """],
        ["""printf [%s] "$(printf %s {x})" \\<{x}\\> it\\'s\\ {x}"""],
        ["bash", "-ec", """printf [%s] {x} '<{x}>' "it's {x}" """],
    ],
)
def test_value_stays_one_piece_of_text(tmp_path, command, shell):
    (tmp_path / "file").touch()
    sweep = Sweep([Axis(["x"], [[value] for value in AWKWARD])])
    got = [run_task(sweep, command, task + 1, tmp_path, shell) for task in range(len(AWKWARD))]
    assert got == [f"[{value}][<{value}>][it's {value}]" for value in AWKWARD]
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    "command", [["printf", "[%s]", "{amp}", "x"], ["printf [%s] {amp} x"], ["sh", "-c", "printf [%s] {amp} x"]]
)
def test_flag_is_dropped_if_it_is_empty(tmp_path, command):
    got = [run_task(grid("amp=--amp,,--a b"), command, task, tmp_path) for task in (1, 2, 3)]
    assert got == ["[--amp][x]", "[x]", "[--a b][x]"]


@pytest.mark.parametrize("command", [["echo", "a{amp}"], ["echo", "a {amp} b"], ['echo "{amp}"'], ["echo >{amp}"]])
def test_empty_flag_must_be_a_whole_argument(command):
    with pytest.raises(CommandError, match="must be an argument of its own"):
        build_script(grid("amp=--amp,"), command, is_shell_line=len(command) == 1)


def test_csv_file_can_sweep_a_flag(tmp_path):
    (path := tmp_path / "runs.csv").write_text("seed,flag\n1,--amp\n2,\n")
    assert read_axis(path, ["seed", "flag"]).rows == [["1", "--amp"], ["2", ""]]


@pytest.mark.parametrize(
    ("text", "rows"),
    [
        ('a\n--amp\n""\n-O2\n', [["--amp"], [""], ["-O2"]]),
        ("a,b\n--amp,\n\n,\n,--fp8\n", [["--amp", ""], ["", ""], ["", "--fp8"]]),
        ("a\n-1\n \n-2\n\n", [["-1"], ["-2"]]),
    ],
)
def test_empty_row_is_a_task_only_among_flags(tmp_path, text, rows):
    (path := tmp_path / "runs.csv").write_text(text)
    assert read_axis(path, ["a"]).rows == rows


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("seed,a\n1,-0.5\n2,\n", "line 3 has no value for a"),
        ('a\n1\n""\n2\n', "line 3 has no value for a"),
        ("a\n--amp\n\n--fp8\n", "line 3 is blank"),
        ("a,b\n--amp,\n,\n,--fp8\n,\n", "line 5 is a second task"),
    ],
)
def test_empty_cell_that_could_be_a_mistake_is_refused(tmp_path, text, message):
    (path := tmp_path / "runs.csv").write_text(text)
    with pytest.raises(CommandError, match=message):
        read_axis(path, ["a"])


@pytest.mark.parametrize("value", ["-1", "-0.5", "-.5", "-1e-3", "-inf", "-Infinity", "-5%", "-", "--"])
def test_negative_number_is_no_flag(value):
    with pytest.raises(CommandError, match="empty value"):
        parse_grid(f"bias={value},")


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("[8,8],[16,16]", ["[8,8]", "[16,16]"]),
        ('[(1,2),{"a":1,"b":2}],3', ['[(1,2),{"a":1,"b":2}]', "3"]),
        (r"[8\,8],1\,2", ["[8,8]", "1,2"]),
        ("a[,b),(c,d)", ["a[", "b)", "(c,d)"]),
    ],
)
def test_comma_in_brackets_does_not_split_a_value(text, values):
    assert parse_grid(f"x={text}").rows == [[value] for value in values]


def test_other_braces_are_passed_on(tmp_path):
    printed = run_task(grid("lr=1"), [*PRINT, '{"a":{"lr":{lr}}}', "{{lr}}", "${lr}", "{}"], 1, tmp_path)
    assert json.loads(printed) == ['{"a":{"lr":1}}', "{lr}", "${lr}", "{}"]


def test_script_stores_the_parameters():
    sweep = Sweep([Axis(["x", "a name"], [[value, value] for value in AWKWARD]), parse_grid("seed=1,2")])
    assert parse_sweep(build_script(sweep, ["echo", "{a name}", "{seed}"], is_shell_line=False).text) == sweep
    assert parse_sweep("#!/bin/sh\ntrue\n") == Sweep()


@pytest.mark.parametrize(
    ("texts", "words", "message"),
    [
        (["lr=1"], ["{lrr}"], "has {lrr}, but the parameters are lr"),
        (["lr=1", "seed=1"], ["{lr}"], "does not use seed"),
        (["lr=1", "lr=2"], ["{lr}"], "given twice"),
        (["lr=1,"], ["{lr}"], "empty value"),
        (["lr"], ["{lr}"], "empty value"),
        (["=1"], ["{}"], "cannot be the name"),
        (["lr=" + "1" * (4 << 20)], ["{lr}"], "split the sweep"),
    ],
    ids=range(7),
)
def test_mistake_is_refused(texts, words, message):
    with pytest.raises(CommandError, match=message):
        build_script(grid(*texts), ["echo", *words], is_shell_line=False)


@pytest.mark.parametrize(
    "text",
    [
        "lr,model\n0.1,a b\n1e-3,c",
        "\ufefflr;model\r\n0.1;a b\r\n;\r\n1e-3;c\r\n",
        'My runs\n\n"lr"\t"model"\t\r0.1\t"a b"\t\r1e-3\tc\t\r',
        "LR,Model\n\uff10.1,a b\n1e\u22123,c",
        "sep=,\n,lr , model\n,0.1 , a b\n,1e-3, c\n\n",
    ],
)
def test_csv_file_is_read_as_people_save_it(tmp_path, text):
    (path := tmp_path / "runs.csv").write_bytes(text.encode())
    assert read_axis(path, ["lr", "model"]) == Axis(["lr", "model"], [["0.1", "a b"], ["1e-3", "c"]])


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"lr;model\n0,1;a\n", "line 2: 0,1 may have a decimal comma"),
        (b"lr,model\n0,1,a\n", "line 2 does not have one value for each"),
        (b"lr,model\n1\n", "line 2 does not have one value for each"),
        (b"lr,model\n,a\n", "line 2 has no value for lr"),
        (b'lr,model\n1,"a\n2,b\n', "check its quotes"),
        (b"lr,model\n#N/A,a\n", "spreadsheet error"),
        (b"rate,model\n1,a\n", "no header has the columns"),
        (b"lr,model\n1,\xe9\n", "not UTF-8"),
    ],
)
def test_doubtful_csv_file_is_refused(tmp_path, data, message):
    (path := tmp_path / "runs.csv").write_bytes(data)
    with pytest.raises(CommandError, match=message):
        read_axis(path, ["lr", "model"])


def test_python_values_become_text():
    sweep = options.parse_sweep({"lr": [1e-3], "amp": (True,)}, [{"n": 1, "m": "a"}, {"m": "b", "n": 2}])
    assert sweep.parameters_of(2) == {"n": "2", "m": "b", "lr": "0.001", "amp": "True"}


@pytest.mark.parametrize(
    ("values", "rows"), [({}, None), ({"lr": "0.1"}, None), ({"lr": []}, None), ({}, [{"a": 1}, {"b": 1}]), ({}, [])]
)
def test_invalid_python_parameters_are_refused(values, rows):
    with pytest.raises((TypeError, ValueError)):
        options.parse_sweep(values, rows)
