"""The options of Slurm's programs, from the programs themselves: a library takes getopt's place and prints the tables
that it is called with. So those that no help names are found too."""

from __future__ import annotations

import re
from typing import NamedTuple

from flurm.client.options import Argument
from tests.slurm.sandbox import CLUSTER_DIR, Sandbox

_LIBRARY = f"{CLUSTER_DIR}/tables.so"
_SOURCE = r"""
#include <getopt.h>
#include <stdio.h>
#include <unistd.h>
int getopt_long(int argc, char *const *argv, const char *letters, const struct option *each, int *index) {
    dprintf(1, "%s\n", letters);
    for (; each && each->name; each++) dprintf(1, "%s %d %d\n", each->name, each->has_arg, each->val);
    _exit(0);
}
int getopt(int argc, char *const *argv, const char *letters) { return getopt_long(argc, argv, letters, 0, 0); }
"""


class Spelling(NamedTuple):
    """`-p` or `--partition`; those of one option have the same number."""

    word: str
    argument: Argument
    number: int


def spellings(sandbox: Sandbox, program: str) -> list[Spelling]:
    """All that the program takes, in the sandbox's release."""
    if not sandbox.outside(_LIBRARY).exists():
        sandbox.write(f"{_LIBRARY}.c", _SOURCE)
        built = sandbox.run(f"gcc -shared -fPIC -o {_LIBRARY} {_LIBRARY}.c")
        assert not built.exit, built.stderr
    told = sandbox.run(f"LD_PRELOAD={_LIBRARY} {program} -v", foreign=sandbox.foreign_root is not None)
    assert not told.exit, told
    letters, *longs = told.stdout.splitlines()
    rows = [(f"-{letter}", len(colons), ord(letter)) for letter, colons in re.findall(r"(\w)(:*)", letters)]
    rows += [
        (f"--{name}", int(kind), int(number)) for name, kind, number in (each.split(" ") for each in longs) if name
    ]
    return [Spelling(word, Argument(kind), number) for word, kind, number in rows]
