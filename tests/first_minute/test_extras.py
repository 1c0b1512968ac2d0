"""What is said where an extra is missing."""

import shlex
import sys
import tomllib
from pathlib import Path

from click.testing import CliRunner

from flurm import extras
from flurm.cli.simulate import command as simulate

ROOT = Path(__file__).parents[2]


def test_the_advice_names_what_the_extra_would_have_brought():
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert {name: [wanted] for name, wanted in extras.EXTRAS.items()}.items() <= declared.items()


def test_a_simulation_without_greenlet_says_how_this_very_python_gets_it(monkeypatch):
    monkeypatch.setitem(sys.modules, "greenlet", None)
    done = CliRunner().invoke(simulate, ["--seed", "7"])
    words = shlex.split(done.output.partition("'sim' dependencies; install them with: ")[2])
    assert (done.exit_code, sys.executable in words, words[-1]) == (1, True, extras.EXTRAS["sim"])


def test_an_environment_without_pip_is_uvs(monkeypatch):
    monkeypatch.setitem(sys.modules, "pip", None)
    assert f": uv pip install --python {shlex.quote(sys.executable)} 'lupa" in extras.lacking("a script", "lua")
