"""A job's default name is its program's, and never part of a variable's value."""

import pytest

from flurm.client.batch_submit import wrap_command


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("./bin/train --lr=3", "train"),
        ("TOKEN=secret python train.py", "python"),
        ("  A=1 B=/keys/secret\t/usr/bin/python train.py > log", "python"),
        ("TOKEN='top secret' A=\"very secret\" make", "make"),
        ("GPU=$ID DATA=${HOME}/x EMPTY= make", "make"),
        ("TOKEN=$(cat my secret) make", "sh"),
        ("TOKEN=top\\ secret make", "sh"),
        ('TOKEN="$A secret" make', "sh"),
        ("TOKEN=secret; make", "sh"),
        ("TOKEN=a/secret", "sh"),
        ("(TOKEN=a/secret make)", "sh"),
    ],
)
def test_name_of_a_shell_line(line, name):
    assert wrap_command([line], is_shell_line=True).name == name


@pytest.mark.parametrize(
    ("words", "name"),
    [(["/bin/sleep", "A=1"], "sleep"), (["TOKEN=a/secret b", "sleep", "1"], "sleep"), (["A=1", "B=secret"], "sh")],
)
def test_name_of_an_argument_list(words, name):
    assert wrap_command(words, is_shell_line=False).name == name
