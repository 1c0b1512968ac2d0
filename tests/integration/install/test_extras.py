"""Error messages for missing optional dependencies (extras)."""

import shlex
import sys
import tomllib
from pathlib import Path

from click.testing import CliRunner

from flurm.cli.debug.simulate import command as simulate
from flurm.util import optional_deps

ROOT = Path(__file__).parents[3]


def test_advised_requirements_match_pyproject_extras():
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert {name: [requirement] for name, requirement in optional_deps.EXTRAS.items()}.items() <= declared.items()


def test_simulate_without_greenlet_prints_install_command_for_this_python(monkeypatch):
    monkeypatch.setitem(sys.modules, "greenlet", None)
    result = CliRunner().invoke(simulate, ["--seed", "7"])
    args = shlex.split(result.output.partition("'sim' dependencies; install them with: ")[2])
    assert (result.exit_code, sys.executable in args, args[-1]) == (1, True, optional_deps.EXTRAS["sim"])


def test_environment_without_pip_is_advised_to_use_uv(monkeypatch):
    monkeypatch.setitem(sys.modules, "pip", None)
    assert f": uv pip install --python {shlex.quote(sys.executable)} 'lupa" in optional_deps.missing_extra_message(
        "a script", "lua"
    )
