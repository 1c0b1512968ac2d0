"""Each environment variable that Slurm's commands read is honoured by FLURM's, or reported as ignored."""

import re
from types import SimpleNamespace

import pytest

from flurm.client import main
from flurm.client.errors import CommandError, RpcError
from flurm.client.help import command_options
from flurm.client.job_fields.execution import SWITCH_WAIT
from flurm.client.sattach import command as sattach
from flurm.client.sbatch.options import options_from_env
from flurm.client.scontrol import command as scontrol
from flurm.client.scontrol import show
from flurm.client.sprio import command as sprio
from flurm.client.srun.options import effective_options
from flurm.config.records import Config
from protocol.errno import Errno

PREFIXES = {"sbatch": "SBATCH", "salloc": "SALLOC", "srun": "SLURM"}


@pytest.fixture
def no_cluster(monkeypatch):
    def refuse(_):
        raise CommandError("this is far enough")

    monkeypatch.setattr(main._LazyController, "__call__", refuse)
    monkeypatch.setattr(main._LazyController, "config", lambda _: None)
    monkeypatch.delenv("SLURM_JOB_ID", raising=False)


@pytest.mark.parametrize("level", ["0", "1", "2"])
@pytest.mark.parametrize("name", PREFIXES)
def test_debug_variable_enables_verbose(name, level, no_cluster, monkeypatch, capfd):
    monkeypatch.setenv(f"{PREFIXES[name]}_DEBUG", level)
    main.run(name, ["--wrap=true" if name == "sbatch" else "true"])
    assert ("defined options" in capfd.readouterr().err) == (level != "0")


@pytest.mark.parametrize("name", PREFIXES)
def test_each_command_reads_its_own_wait4switch_variable(name):
    variables = {f"{prefix}_WAIT4SWITCH": command for command, prefix in PREFIXES.items()}
    assert options_from_env(variables, command_options(name)) == [(SWITCH_WAIT, name)]


def test_srun_reads_socket_and_core_variables():
    options = effective_options([], {"SLURM_NSOCKETS_PER_NODE": "2", "SLURM_NCORES_PER_SOCKET": "4"})
    assert options == {"sockets_per_node": "2", "cores_per_socket": "4"}


@pytest.mark.parametrize(
    ("name", "variable"),
    [("srun", "SLURM_SEND_LIBS"), ("sbatch", "SBATCH_CONTAINER_ID"), ("sbcast", "SBCAST_SEND_LIBS")],
)
@pytest.mark.parametrize("value", ["yes", "no"])
def test_variable_for_unsupported_option_warns(name, variable, value, no_cluster, monkeypatch, capfd):
    monkeypatch.setenv(variable, value)
    main.run(name, ["--wrap=true" if name == "sbatch" else "true"])
    assert (f"{name}: Warning: {variable} is ignored" in capfd.readouterr().err) == (value == "yes")


def test_sattach_honours_slurm_exit_error(monkeypatch):
    monkeypatch.setenv("SLURM_EXIT_ERROR", "9")
    with pytest.raises(CommandError) as failure:
        sattach.run(["nonsense"], lambda: None)
    assert failure.value.status == 9


def test_sprio_long_overrides_format_variable(monkeypatch):
    monkeypatch.setenv("SPRIO_FORMAT", "%i")
    assert sprio._choose_format({}, {}) == "%i"
    assert re.search("%.*u", sprio._choose_format({"long": None}, {}))


def test_scontrol_local_variable_skips_siblings(monkeypatch):
    def refuse(*_):
        raise RpcError(Errno.ESLURM_INVALID_JOB_ID)

    monkeypatch.setenv("SCONTROL_LOCAL", "1")
    monkeypatch.setattr(show.federation, "federation_members", lambda _: pytest.fail("the siblings were queried"))
    with pytest.raises(CommandError, match="Invalid job id"):
        scontrol.run(["show", "job", str(1 << 26 | 7)], lambda: SimpleNamespace(fetch=refuse, config=Config()))
