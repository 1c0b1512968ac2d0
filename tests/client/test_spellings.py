"""Options are spelt as with Slurm's commands: the same names, the same letters, and a value where those take one."""

import os
import pty
import termios

import pytest

from flurm.client.errors import CommandError
from flurm.client.help import inquiry, options_of
from flurm.client.main import COMMANDS
from flurm.client.options import Argument, UsageError, parse
from flurm.client.srun import parts
from flurm.client.steps import terminal
from flurm.client.steps.voice import Voice
from flurm.config import Config
from tests.client.getopt_tables import spellings
from tests.slurm import roots
from tests.slurm.cluster import ALL_RELEASES
from tests.slurm.sandbox import Sandbox
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

NO_OPTIONS = {"sreport --immediate", "sshare -q", "sshare -t"}
"""They stand in Slurm's tables, and its programs refuse them."""
VALUES = {"--kill-on-invalid-dep": "yes", "--requeue": "expedite"}
LACKED = "lacked"


def read(name, *words):
    """What FLURM's command makes of them."""
    try:
        return inquiry(name, list(words)) or parse(name, options_of(name), words)
    except UsageError as error:
        return LACKED if "not supported by FLURM's" in str(error) else str(error)


def faults(name, table):
    meanings = {}
    for word, argument, number in table:
        if f"{name} {word}" in NO_OPTIONS or word == "--autocomplete":
            continue
        value = VALUES.get(word, "7")
        forms = {(word, value): ([value], []) if argument is Argument.REQUIRED else ([None], [value])}
        if argument is not Argument.NONE:
            forms[(f"{word}={value}" if word[2:] else f"{word}{value}",)] = ([value], [])
        for words, wanted in forms.items():
            match read(name, *words):
                case (given, operands) if ([text for _, text in given], operands) == wanted:
                    meanings.setdefault(number, set()).add(given[0][0])
                case "help" | "version" as wish:
                    meanings.setdefault(number, set()).add(wish)
                case found if found != LACKED:
                    yield f"{name} {' '.join(words)}: {found}"
    yield from (f"{name}: {each} are one option" for each in meanings.values() if len(each) > 1)


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_each_of_slurms_is_read_alike_or_refused_as_lacked(release):
    if reason := why_not(release):
        pytest.skip(reason)
    names = [name for name in COMMANDS if (release, name) != ("22.05", "scrontab")]  # Debian 12 has none
    with Sandbox(None if release == "22.05" else roots.BY_RELEASE[release].ensure()) as sandbox:
        sandbox.write("/etc/slurm/slurm.conf", slurm_conf(more=("AccountingStorageType=accounting_storage/slurmdbd",)))
        tables = {name: spellings(sandbox, name) for name in names}
    assert sum(map(len, tables.values())) > 900
    assert [fault for name, table in tables.items() for fault in faults(name, table)] == []


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("squeue -U bob", ([("users", "bob")], [])),
        ("sacct -U", "help"),
        ("sbatch --requeue=expedite", LACKED),
        ("sbatch --requeue", ([("requeue", None)], [])),
    ],
)
def test_seldom_spellings(line, meant):
    assert read(*line.split()) == meant


def options_of_srun(word):
    return parts.alone(parts.read([word, "true"]), Voice("srun"))[0].options


def test_steps_overlap_by_force_too():
    assert "overlap" in options_of_srun("--overlap=force")


@pytest.mark.parametrize(("word", "said"), [("--overlap=no", "force"), ("--pty=/dev/tty", "file descriptor")])
def test_a_value_that_would_not_be_heeded_is_refused(word, said):
    with pytest.raises(CommandError, match=said):
        options_of_srun(word)


def test_a_task_has_the_window_of_the_terminal_that_is_named(monkeypatch):
    monkeypatch.setattr(terminal, "listen", lambda *_: 0)
    outer, inner = pty.openpty()
    with os.fdopen(outer), os.fdopen(inner):
        termios.tcsetwinsize(inner, (31, 97))
        handle = terminal.handle_of(options_of_srun(f"--pty={inner}"), Voice("srun"))
        assert terminal.Window(Config(), handle).variables["SLURM_PTY_WIN_COL"] == "97"
    assert "pty" not in options_of_srun(f"--pty={inner}")
