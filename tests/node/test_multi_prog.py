"""Which program each task of `srun --multi-prog` runs."""

import pytest

from flurm.node.multi_prog import command_of

TEXT = """\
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
def test_a_task_goes_by_the_first_line_that_names_it(task_id, command):
    assert command_of(TEXT, task_id) == command
    from_windows = "\ufeff" + TEXT.partition("\n")[2].replace("\n", "\r\n")
    assert command_of(from_windows, task_id) == command


def test_single_quotes_and_a_backslash_keep_a_percent_sign_as_it_is():
    assert command_of(r"* printf '%o%t' %o'%o' \%t", 3) == ["printf", "%o%t", "3%o", "%t"]


@pytest.mark.parametrize("text", ["", "# 1 ./a", "0 ./a", "x ./a", "1-", "\\", "'"])
def test_a_task_that_no_line_names_has_no_program(text):
    assert command_of(text, 1) == []
