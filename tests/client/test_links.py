"""The programs of `flurm install-links --clients` are called from jobs, whose Python is their own affair."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import flurm.testing
from flurm.client.version import VERSION_TEXT
from tests.thorough import thorough_only

pytestmark = thorough_only


def version_by_link(programs, python=sys.executable, *, installed_with=(), called_with=()):
    install = [python, "-P", "-m", "flurm.cli.main", "install-links", "--clients", programs]
    subprocess.run(install, env=os.environ | dict(installed_with), check=True, capture_output=True)
    env = os.environ | dict(called_with)
    done = subprocess.run([programs / "srun", "-V"], env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    return done.returncode, done.stdout.strip(), done.stderr


@pytest.mark.parametrize("variable", ["PYTHONHOME", "PYTHONPATH", "PYTHONINSPECT", "PYTHONVERBOSE"])
def test_what_a_job_sets_for_its_python_is_nothing_to_them(tmp_path, variable):
    (tmp_path / "enum.py").write_text("raise SystemExit(9)")
    assert version_by_link(tmp_path / "bin", called_with={variable: str(tmp_path)}) == (0, VERSION_TEXT, "")


def test_they_have_their_names_and_hand_on_what_a_shell_would_change(tmp_path):
    version_by_link(tmp_path / "bin")
    with flurm.testing.cluster():
        given = {"SHELLOPTS": "errexit", "IFS": ":", "PS1": "> ", "LC_ALL": "xx_YY"}
        argv = [tmp_path / "bin/srun", "-D", tmp_path, "printenv", *given]
        done = subprocess.run(argv, env=os.environ | given, capture_output=True, text=True)
        assert (done.stdout.splitlines(), done.stderr) == ([*given.values()], "")
        argv = [tmp_path / "bin/salloc", "-Q", "/bin/sh", "-c", "ps -o comm= -p $PPID"]
        assert subprocess.check_output(argv, text=True) == "salloc\n"


@pytest.mark.parametrize("place", ["bare", "with a blank", "long" * 40])
def test_a_flurm_that_only_pythonpath_finds_is_still_found_wherever_its_python_lies(tmp_path, place):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / place], check=True)
    path = {"PYTHONPATH": os.pathsep.join([str(Path(flurm.__file__).parents[1]), *filter(None, sys.path)])}
    told = version_by_link(tmp_path / "bin", tmp_path / place / "bin/python", installed_with=path, called_with=path)
    assert told == (0, VERSION_TEXT, "")
