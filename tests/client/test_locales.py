"""FLURM's commands hand bytes on as they are, in every locale."""

import os
import subprocess
import sys

import pytest

from tests.thorough import thorough_only

NOT_UTF8 = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
"""As in de_DE.ISO-8859-1, which few machines have."""
ECHO = "import sys, flurm.utf8; flurm.utf8.speak_utf8(); print(sys.argv[1], sys.argv[1][0] == chr(0x65E5))"


@thorough_only
@pytest.mark.parametrize("locale", [NOT_UTF8, {"LC_ALL": "C.UTF-8", "PYTHONIOENCODING": "utf-8:strict"}])
def test_a_program_reads_utf8_and_prints_what_is_none(locale):
    given = "日本".encode() + b"\xe4"
    assert subprocess.check_output([sys.executable, "-c", ECHO, given], env=os.environ | locale) == given + b" True\n"
