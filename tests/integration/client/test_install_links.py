"""The launchers from `flurm install-links --clients` work in jobs that have their own Python environment."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import flurm.testing
from flurm.client.version import VERSION_TEXT
from tests.thorough import thorough_only

pytestmark = thorough_only


def install_and_run_version(bin_dir, python=sys.executable, *, install_env=(), run_env=()):
    """Install the launchers, run `srun -V` and return its exit status, stdout and stderr."""
    install = [python, "-P", "-m", "flurm.cli.main", "install-links", "--clients", bin_dir]
    subprocess.run(install, env=os.environ | dict(install_env), check=True, capture_output=True)
    env = os.environ | dict(run_env)
    result = subprocess.run([bin_dir / "srun", "-V"], env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    return result.returncode, result.stdout.strip(), result.stderr


@pytest.mark.parametrize("variable", ["PYTHONHOME", "PYTHONPATH", "PYTHONINSPECT", "PYTHONVERBOSE"])
def test_launchers_ignore_python_variables_of_job(tmp_path, variable):
    (tmp_path / "enum.py").write_text("raise SystemExit(9)")
    assert install_and_run_version(tmp_path / "bin", run_env={variable: str(tmp_path)}) == (0, VERSION_TEXT, "")


def test_launchers_keep_process_name_and_shell_variables(tmp_path):
    install_and_run_version(tmp_path / "bin")
    with flurm.testing.cluster():
        variables = {"SHELLOPTS": "errexit", "IFS": ":", "PS1": "> ", "LC_ALL": "xx_YY"}
        argv = [tmp_path / "bin/srun", "-D", tmp_path, "printenv", *variables]
        result = subprocess.run(argv, env=os.environ | variables, capture_output=True, text=True)
        assert (result.stdout.splitlines(), result.stderr) == ([*variables.values()], "")
        argv = [tmp_path / "bin/salloc", "-Q", "/bin/sh", "-c", "ps -o comm= -p $PPID"]
        assert subprocess.check_output(argv, text=True) == "salloc\n"


@pytest.mark.parametrize("venv_name", ["bare", "with a blank", "long" * 40])
def test_launchers_find_flurm_on_pythonpath_with_any_interpreter_path(tmp_path, venv_name):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / venv_name], check=True)
    path = {"PYTHONPATH": os.pathsep.join([str(Path(flurm.__file__).parents[1]), *filter(None, sys.path)])}
    result = install_and_run_version(
        tmp_path / "bin", tmp_path / venv_name / "bin/python", install_env=path, run_env=path
    )
    assert result == (0, VERSION_TEXT, "")
