"""FLURM's options have the same long names, letters and argument requirements as Slurm's."""

import os
import pty
import termios

import pytest

from flurm.client.errors import CommandError
from flurm.client.help import command_options, detect_help_request
from flurm.client.main import COMMANDS
from flurm.client.options import Argument, UsageError, parse
from flurm.client.srun import het_components
from flurm.client.steps import terminal
from flurm.client.steps.diagnostics import CommandLog
from flurm.config import Config
from tests.support.client.getopt_tables import read_option_spellings
from tests.support.slurm import chroots
from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

REJECTED_BY_SLURM = {"sreport --immediate", "sshare -q", "sshare -t"}
"""These are in Slurm's getopt tables, but its programs reject them."""
VALUES = {"--kill-on-invalid-dep": "yes", "--requeue": "expedite"}
UNSUPPORTED = "lacked"
REFUSED_JOB_OPTIONS = {
    "sbatch": "--container-id --context --mem-update --external",
    "salloc": "--container-id --context --mem-update",
    "srun": "--container-id --context --mem-update --bcast-exclude --debugger-test --no-allocate -Z "
    "--send-libs --slurmd-debug --treewidth --wait-for-children",
}
"""The options of Slurm 26.05 that need a feature that FLURM lacks."""


def parse_args(name, *args):
    """Return "help", "version", the parsed (options, operands), `UNSUPPORTED` or an error message."""
    try:
        return detect_help_request(name, list(args)) or parse(name, command_options(name), args)
    except UsageError as error:
        return UNSUPPORTED if "not supported by FLURM's" in str(error) else str(error)


def find_mismatches(name, table):
    """Yield a message for each spelling in Slurm's option table that FLURM parses differently."""
    dests_by_id = {}
    for flag, argument, option_id in table:
        if f"{name} {flag}" in REJECTED_BY_SLURM or flag == "--autocomplete":
            continue
        value = VALUES.get(flag, "7")
        forms = {(flag, value): ([value], []) if argument is Argument.REQUIRED else ([None], [value])}
        if argument is not Argument.NONE:
            forms[(f"{flag}={value}" if flag[2:] else f"{flag}{value}",)] = ([value], [])
        for args, expected in forms.items():
            match parse_args(name, *args):
                case (options, operands) if ([text for _, text in options], operands) == expected:
                    dests_by_id.setdefault(option_id, set()).add(options[0][0])
                case "help" | "version" as action:
                    dests_by_id.setdefault(option_id, set()).add(action)
                case result if result != UNSUPPORTED:
                    yield f"{name} {' '.join(args)}: {result}"
    yield from (f"{name}: {dests} are one option" for dests in dests_by_id.values() if len(dests) > 1)


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_every_slurm_option_is_parsed_alike_or_reported_unsupported(release):
    if reason := skip_reason(release):
        pytest.skip(reason)
    names = [name for name in COMMANDS if (release, name) != ("22.05", "scrontab")]  # Debian 12 has no scrontab.
    with Sandbox(None if release == "22.05" else chroots.BY_RELEASE[release].ensure()) as sandbox:
        sandbox.write(
            "/etc/slurm/slurm.conf", slurm_conf(extra_lines=("AccountingStorageType=accounting_storage/slurmdbd",))
        )
        tables = {name: read_option_spellings(sandbox, name) for name in names}
    assert sum(map(len, tables.values())) > 900
    assert [mismatch for name, table in tables.items() for mismatch in find_mismatches(name, table)] == []


@thorough_only
@pytest.mark.slurm
def test_job_commands_refuse_only_known_options_of_26_05():
    if reason := skip_reason("26.05"):
        pytest.skip(reason)
    with Sandbox(chroots.SID.ensure()) as sandbox:
        sandbox.write("/etc/slurm/slurm.conf", slurm_conf())
        tables = {name: read_option_spellings(sandbox, name) for name in REFUSED_JOB_OPTIONS}
    for name, table in tables.items():
        refused = {option.flag for option in table if parse_args(name, option.flag, "7") == UNSUPPORTED}
        assert (refused, [*find_mismatches(name, table)]) == (set(REFUSED_JOB_OPTIONS[name].split()), [])


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("squeue -U bob", ([("users", "bob")], [])),
        ("sbatch --res=r --reso=a", ([("reservation", "r"), ("resources", "a")], [])),
        ("srun --par=p", ([("partition", "p")], [])),
        ("sacct -U", "help"),
        ("sinfo --json=list", ([("json", "list")], [])),
        ("sbatch --requeue=expedite", ([("requeue", "expedite")], [])),
        ("sbatch --requeue", ([("requeue", None)], [])),
    ],
)
def test_rare_spellings(line, expected):
    assert parse_args(*line.split()) == expected


def parse_srun_option(flag):
    return het_components.for_new_job(het_components.parse_segments([flag, "true"]), CommandLog("srun"))[0].options


def test_overlap_accepts_force():
    assert "overlap" in parse_srun_option("--overlap=force")


@pytest.mark.parametrize(("flag", "message"), [("--overlap=no", "force"), ("--pty=/dev/tty", "file descriptor")])
def test_unsupported_option_value_is_rejected(flag, message):
    with pytest.raises(CommandError, match=message):
        parse_srun_option(flag)


def test_pty_descriptor_determines_window_size(monkeypatch):
    monkeypatch.setattr(terminal, "listen", lambda *_, **__: 0)
    outer, inner = pty.openpty()
    with os.fdopen(outer), os.fdopen(inner):
        termios.tcsetwinsize(inner, (31, 97))
        handle = terminal.pty_fd(parse_srun_option(f"--pty={inner}"), CommandLog("srun"))
        assert terminal.WindowSizeServer(Config(), handle).variables["SLURM_PTY_WIN_COL"] == "97"
    assert "pty" not in parse_srun_option(f"--pty={inner}")
