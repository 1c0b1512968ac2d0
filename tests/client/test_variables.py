"""A variable that Slurm's commands go by counts with FLURM's too, or is said not to."""

import re
from types import SimpleNamespace

import pytest

from flurm.client import main
from flurm.client.errors import CommandError, Refused
from flurm.client.help import options_of
from flurm.client.job_fields.files import SWITCH_WAIT
from flurm.client.sattach import command as sattach
from flurm.client.sbatch.options import from_environment
from flurm.client.scontrol import command as scontrol
from flurm.client.scontrol import show
from flurm.client.sprio import command as sprio
from flurm.client.srun.options import in_force
from protocol.errno import Errno

PREFIXES = {"sbatch": "SBATCH", "salloc": "SALLOC", "srun": "SLURM"}


@pytest.fixture
def no_cluster(monkeypatch):
    def refuse(_):
        raise CommandError("this is far enough")

    monkeypatch.setattr(main._Once, "__call__", refuse)
    monkeypatch.setattr(main._Once, "config", lambda _: None)
    monkeypatch.delenv("SLURM_JOB_ID", raising=False)


@pytest.mark.parametrize("level", ["0", "1", "2"])
@pytest.mark.parametrize("name", PREFIXES)
def test_the_debug_variable_is_verbose(name, level, no_cluster, monkeypatch, capfd):
    monkeypatch.setenv(f"{PREFIXES[name]}_DEBUG", level)
    main.run(name, ["--wrap=true" if name == "sbatch" else "true"])
    assert ("defined options" in capfd.readouterr().err) == (level != "0")


@pytest.mark.parametrize("name", PREFIXES)
def test_each_command_has_its_own_variable_for_the_wait_for_switches(name):
    variables = {f"{prefix}_WAIT4SWITCH": whose for whose, prefix in PREFIXES.items()}
    assert from_environment(variables, options_of(name)) == [(SWITCH_WAIT, name)]


def test_srun_is_told_of_sockets_and_cores():
    told = in_force([], {"SLURM_NSOCKETS_PER_NODE": "2", "SLURM_NCORES_PER_SOCKET": "4"})
    assert told == {"sockets_per_node": "2", "cores_per_socket": "4"}


@pytest.mark.parametrize(
    ("name", "variable"),
    [("srun", "SLURM_SEND_LIBS"), ("sbatch", "SBATCH_SEGMENT_SIZE"), ("sbcast", "SBCAST_SEND_LIBS")],
)
@pytest.mark.parametrize("value", ["yes", "no"])
def test_one_for_an_option_that_is_lacked_is_said_not_to_count(name, variable, value, no_cluster, monkeypatch, capfd):
    monkeypatch.setenv(variable, value)
    main.run(name, ["--wrap=true" if name == "sbatch" else "true"])
    assert (f"{name}: Warning: {variable} is ignored" in capfd.readouterr().err) == (value == "yes")


def test_sattach_fails_with_the_status_that_is_asked_for(monkeypatch):
    monkeypatch.setenv("SLURM_EXIT_ERROR", "9")
    with pytest.raises(CommandError) as failure:
        sattach.run(["nonsense"], lambda: None)
    assert failure.value.status == 9


def test_the_long_form_of_sprio_counts_before_the_format_of_a_variable(monkeypatch):
    monkeypatch.setenv("SPRIO_FORMAT", "%i")
    assert sprio._format({}, {}) == "%i"
    assert re.search("%.*u", sprio._format({"long": None}, {}))


def test_one_job_is_shown_as_this_cluster_has_it_where_a_variable_says_so(monkeypatch):
    def refuse(*_):
        raise Refused(Errno.ESLURM_INVALID_JOB_ID)

    monkeypatch.setenv("SCONTROL_LOCAL", "1")
    monkeypatch.setattr(show.federation, "with_siblings", lambda _: pytest.fail("the siblings are asked"))
    with pytest.raises(CommandError, match="Invalid job id"):
        scontrol.run(["show", "job", str(1 << 26 | 7)], lambda: SimpleNamespace(fetch=refuse))
