"""Commands do what a new user expects of them."""

import json
import re
import shlex
import sys
from pathlib import Path

import click
import pytest

from flurm.cli.group import COMMAND_GROUPS, group
from flurm.cli.jobs import job_hints
from flurm.client.value_formats import slurm_duration
from protocol.messages import NodeInfo
from tests.support.install.controller_process import controller_process
from tests.support.install.fixtures import NODES

SCRIPT = "#!/bin/sh\n#SBATCH --job-name=from-script --time=5\ntrue\n"


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    with controller_process(tmp_path_factory.mktemp("new"), NODES + "cpus = 2\nmemory = 1000\n") as path:
        yield path


@pytest.fixture
def run(flurm, config):
    return lambda *args: flurm("--config", config, *args)


def submit_and_describe(run, *args):
    """Submit a job and return its name and time limit, and the warnings."""
    result = run("submit", "--parsable", *args)
    assert result.status == 0, result.err
    return run("squeue", "-h", "-o%j %l", "-j", result.out.strip()).out.strip(), result.err


@pytest.mark.parametrize(("script_arg", "mode"), [("job.sh", 0o644), ("job.sh", 0o755), ("./job.sh", 0o644)])
def test_submit_reads_the_sbatch_lines_of_a_script(run, script_arg, mode):
    Path("job.sh").write_text(SCRIPT)
    Path("job.sh").chmod(mode)
    assert submit_and_describe(run, script_arg, "argument") == ("from-script 5:00", "")
    assert submit_and_describe(run, "--time", "2h", script_arg) == ("from-script 2:00:00", "")


def test_executable_path_runs_as_command_and_warning_suggests_script_form(run):
    Path("job.sh").write_text(SCRIPT)
    Path("job.sh").chmod(0o755)
    job, warning = submit_and_describe(run, "./job.sh")
    assert job == "job.sh 30-00:00:00"
    assert "`flurm submit job.sh`" in warning


def test_a_program_in_path_wins_over_a_script_of_the_same_name(run):
    Path("sleep").write_text(SCRIPT)
    assert submit_and_describe(run, "sleep", "1")[0] == "sleep 30-00:00:00"


@pytest.mark.parametrize(
    ("text", "error"), [("#SBATCH -c1\ntrue\n", "#!"), ("#!/bin/sh\n#SBATCH hetjob\ntrue\n", "`flurm sbatch job.sh`")]
)
def test_submit_rejects_unsupported_script(run, text, error):
    Path("job.sh").write_text(text)
    result = run("submit", "job.sh")
    assert (result.status, error in result.err) == (1, True)


def test_durations_with_units_become_minutes_and_slurm_formats_are_unchanged():
    inputs = ("2h", "1h30m", "45min", "1d", "61s", "90", "2:00:00", "1-12", "h", "")
    assert list(map(slurm_duration, inputs)) == ["120", "90", "45", "1440", "2", "90", "2:00:00", "1-12", "h", ""]


def test_sbatch_refuses_units_as_slurm_does(run):
    assert "Invalid --time specification" in run("sbatch", "--time=2h", "--wrap=true").err


def test_the_default_time_limit_is_mentioned_at_a_terminal(run, monkeypatch):
    assert run("submit", "true").err == ""
    monkeypatch.setattr(type(sys.stderr), "isatty", lambda _: True, raising=False)
    assert "default time limit of 30-00:00:00" in run("submit", "true").err
    assert run("submit", "--time=5", "true").err == ""


@pytest.mark.parametrize("option", ["--gpus=1", "--cpus=3", "--cpus=64", "--mem=2G", "--nodes=3"])
def test_oversized_request_error_shows_cluster_size(run, option):
    assert "2 nodes, each with at most 2 CPUs, 1000 MiB of memory and no GPUs" in run("submit", option, "true").err


def test_gpus_of_all_types_are_counted(monkeypatch):
    node = NodeInfo(cpus=4, gres="gpu:a100:2(S:0,1),shard:8,gpu:2080:1")
    monkeypatch.setattr(job_hints, "load_nodes", lambda *_, **__: [node])
    assert "and 3 GPUs" in job_hints._describe_capacity(None)


def test_scheduler_status_is_a_table_and_its_json_keeps_the_histogram(run):
    assert "\ncycle time       last " in run("scheduler", "status").out
    assert "buckets" in json.loads(run("scheduler", "status", "--json").out)


@pytest.mark.parametrize("module", ["nonsense", "actors.nonsense", "flurm_consensu", ""])
def test_log_level_refuses_an_unknown_module(run, module):
    result = run("log-level", "--module", module, "debug")
    assert (result.status, "unknown module" in result.err) == (1, True)


@pytest.mark.parametrize("module", ["actors", "flurm.controller", "flurm_protocol", "flurm.observer.polling"])
def test_log_level_accepts_packages_short_names_and_modules_that_are_not_loaded(run, module):
    assert run("log-level", "--module", module, "error").status == 0


def test_reload_names_the_file_that_it_compared(run):
    assert run("reload", "actors.tracer").out.endswith("/actors/tracer.py\n")


@pytest.mark.parametrize("daemon", ["slurmctld", "slurmd", "slurmdbd"])
def test_daemons_accept_the_long_help_option(flurm, daemon):
    result = flurm(daemon, "--help")
    assert (result.status, result.out.startswith(f"Usage: {daemon} ")) == (0, True)


def test_help_lists_the_job_commands_first(flurm):
    help_text = flurm("--help").out
    assert help_text.index("\nJobs:\n  run ") < help_text.index("\nCluster:\n") < help_text.index("\nDebugging:\n")


def test_help_gives_only_the_names_of_the_debugging_commands(flurm):
    names = flurm("--help").out.partition("\nDebugging:\n")[2].partition("\n\n")[0].replace(",", " ").split()
    assert names == list(COMMAND_GROUPS["Debugging"])
    assert {flurm(name, "--help").status for name in names} == {0}


@pytest.mark.parametrize("command", ["run", "submit"])
def test_help_lists_the_common_job_options(flurm, command):
    help_text = flurm(command, "--help").out
    assert [
        text for text in ("--gpus N", "--time TIME", "its maximum") if text not in " ".join(help_text.split())
    ] == []


def walk_commands(command, path=("flurm",)):
    yield path, command
    if isinstance(command, click.Group):
        for name in command.list_commands(context := click.Context(command)):
            yield from walk_commands(command.get_command(context, name), (*path, name))


def test_every_command_has_an_example_whose_options_exist():
    for path, command in walk_commands(group):
        examples = re.findall(rf"(?m)^ +{' '.join(path)}\b([^>\n]*)", command.help.partition("Example")[2])
        assert examples, path
        for example in examples:
            context = click.Context(command, **command.context_settings)
            command.make_parser(context).parse_args(shlex.split(example))
