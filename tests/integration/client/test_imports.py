"""The imports of client commands, which decide how quickly they start."""

import os
import subprocess
import sys

import pytest

from protocol import native
from tests.support.controller.in_process import running_controller

LIST_IMPORTS = """
import os, sys
before = set(sys.modules)
from flurm.cli.main import main
from flurm.util.deferred_imports import is_deferred
os._exit = lambda status: None
status = main()
print(*(name for name, module in sys.modules.items() if name not in before and not is_deferred(module)))
sys.exit(status)
"""
UNUSED_PACKAGES = {
    "actors", "asyncio", "click", "cryptography", "dataclasses", "flurm.app",
    "flurm.config.show", "flurm.core.records.cluster", "flurm.otp", "flurm.sched", "logging", "psutil",
    "structlog", "typing_extensions",
}  # fmt: skip
UNUSED_WITH_NATIVE_CORE = {"Crypto", "_hashlib", "inspect", "protocol.compiler", "subprocess"}
MAX_MODULES = {
    "squeue": 183,
    "sbatch -H --wrap true": 188,
    "sinfo": 159,
    "scancel -n none": 163,
    "scontrol ping": 230,
    "srun true": 265,
    "sacct": 220,  # Two are only for an ordinary user, whose own jobs it selects by name.
}
"""The limits count FLURM's own modules, because those of the libraries vary with their releases."""


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    directory = tmp_path_factory.mktemp("imports")
    with running_controller(directory, embedded_node=True):
        yield os.environ | {"FLURM_CONF": str(directory / "state" / "slurm.conf")}


def run_python(*args, env=None):
    result = subprocess.run([sys.executable, "-c", *args], env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.parametrize("command", MAX_MODULES)
def test_command_imports_only_what_it_needs(environment, command):
    modules = set(run_python(LIST_IMPORTS, *command.split(), env=environment).splitlines()[-1].split())
    needed = {"_hashlib"} if command.startswith("srun") else set()  # It checks the key of a node's connection.
    assert modules & (UNUSED_PACKAGES | (UNUSED_WITH_NATIVE_CORE if native.core else set())) == needed
    assert sum(name.startswith(("flurm", "protocol")) for name in modules) <= MAX_MODULES[command]


def test_command_decodes_a_message_whose_module_it_has_not_imported():
    script = """
from flurm.client.startup import prepare_command
prepare_command("squeue")
from protocol import codec, constants, schema, versions
kind = constants.MessageType.REQUEST_STATS_INFO
print(kind in schema.BODIES, codec.decode_body(kind, bytes(2), versions.NEWEST) is not None)
"""
    assert run_python(script) == "False True\n"


@pytest.mark.parametrize("command", ["salloc", "slurmctld"])
def test_long_running_program_defers_none_of_flurms_modules(command):
    script = """
import sys
from flurm.cli.main import main
from flurm.util.deferred_imports import is_deferred
main()
import flurm.client.connection
print([name for name, module in sys.modules.items() if name.startswith(("flurm", "protocol")) and is_deferred(module)])
"""
    assert run_python(script, command, "-V").splitlines()[-1] == "[]"


LONG_STEP = """
import sys
import flurm.client.startup
from flurm.cli.main import main
from flurm.util.deferred_imports import is_deferred
flurm.client.startup.LONG_STEP_S = 0
main()
print([name for name, module in sys.modules.items() if is_deferred(module)])
"""


def test_srun_loads_its_deferred_modules_when_a_step_lasts(environment):
    assert run_python(LONG_STEP, "srun", "false", env=environment) == "[]\n"


@pytest.mark.parametrize("command", ["history", "gpus", "submit --hold true"])
def test_everyday_command_imports_no_part_of_a_daemon(environment, command):
    modules = set(run_python(LIST_IMPORTS, *command.split(), env=environment).splitlines()[-1].split())
    assert modules & {"actors", "asyncio", "flurm.app", "flurm.otp", "flurm.sched", "structlog"} == set()
