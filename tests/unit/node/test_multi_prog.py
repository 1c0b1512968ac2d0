"""Tests of choosing each task's command from a `srun --multi-prog` file."""

import pytest

from flurm.slurm.launch.multi_prog import multi_prog_command

MULTI_PROG_CONF = """\
# the first has a program of its own
0      ./server --rank %t
1,4-5  ./two "of them" "%t and %o" \\
       a\\ b
*      ./rest %o
"""


@pytest.mark.parametrize(
    ("task_id", "command"),
    [
        (0, ["./server", "--rank", "0"]),
        (1, ["./two", "of them", "1 and 0", "a b"]),
        (5, ["./two", "of them", "5 and 2", "a b"]),
        (7, ["./rest", "7"]),
    ],
)
def test_task_uses_first_matching_line(task_id, command):
    assert multi_prog_command(MULTI_PROG_CONF, task_id) == command
    from_windows = MULTI_PROG_CONF.partition("\n")[2].replace("\n", "\r\n")
    assert multi_prog_command(from_windows, task_id) == command


def test_single_quotes_and_backslash_escape_percent():
    assert multi_prog_command(r"* printf '%o%t' %o'%o' \%t", 3) == ["printf", "%o%t", "3%o", "%t"]


@pytest.mark.parametrize("text", ["", "# 1 ./a", "0 ./a", "x ./a", "1-", "\\", "'"])
def test_task_without_matching_line_has_no_command(text):
    assert multi_prog_command(text, 1) == []
