"""Extracts the option tables of Slurm's programs, including options that their help omits.

A preloaded library replaces getopt and prints the tables that it is called with.
"""

import re
from typing import NamedTuple

from flurm.client.options import Argument
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox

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


class OptionSpelling(NamedTuple):
    """One spelling of an option, such as `-p` or `--partition`. Aliases share an `option_id`."""

    flag: str
    argument: Argument
    option_id: int


def read_option_spellings(sandbox: Sandbox, program: str) -> list[OptionSpelling]:
    """Return every option spelling that `program` accepts in the sandbox's Slurm release."""
    if not sandbox.host_path(_LIBRARY).exists():
        sandbox.write(f"{_LIBRARY}.c", _SOURCE)
        built = sandbox.run(f"gcc -shared -fPIC -o {_LIBRARY} {_LIBRARY}.c")
        assert not built.exit, built.stderr
    result = sandbox.run(f"LD_PRELOAD={_LIBRARY} {program} -v", foreign=sandbox.foreign_root is not None)
    assert not result.exit, result
    letters, *longs = result.stdout.splitlines()
    rows = [(f"-{letter}", len(colons), ord(letter)) for letter, colons in re.findall(r"(\w)(:*)", letters)]
    rows += [
        (f"--{name}", int(has_arg), int(option_id))
        for name, has_arg, option_id in (line.split(" ") for line in longs)
        if name
    ]
    return [OptionSpelling(flag, Argument(has_arg), option_id) for flag, has_arg, option_id in rows]
