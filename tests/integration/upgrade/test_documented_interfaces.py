"""The commands, imports and endpoints documented by earlier releases still work. Data files list them."""

import shlex
import subprocess
import sys
import tomllib
import urllib.request
from pathlib import Path

import click
import pytest

from flurm.cli import flurmd
from flurm.cli.group import group
from tests.support.faults.daemons import Daemons

RELEASED = Path(__file__).parents[2] / "data/released"
DOCUMENTED = tomllib.loads((RELEASED / "13b9d49.toml").read_text())


@pytest.fixture(scope="module")
def cluster():
    with Daemons() as cluster:
        cluster.wait_for_node()
        cluster.client.submit("true", priority=0)
        yield cluster


@pytest.mark.parametrize("line", DOCUMENTED["imports"].splitlines())
def test_documented_imports_work(line):
    subprocess.run([sys.executable, "-c", line], check=True)


@pytest.mark.parametrize("line", DOCUMENTED["commands"].split("\n")[:-1])
def test_documented_command_lines_parse(line):
    program, *args = shlex.split(line)
    command = {"flurm": group, "flurmd": flurmd.main}[program]
    context = click.Context(command, info_name=program)
    while isinstance(command, click.Group):
        _, command, args = command.resolve_command(context, args)
        context = click.Context(command, parent=context)
    _, unparsed, _ = command.make_parser(context).parse_args(args)
    assert unparsed == []


@pytest.mark.parametrize("expression", DOCUMENTED["console"])
def test_documented_console_calls_succeed(cluster, expression):
    (node,) = cluster.evaluate("list(cluster().nodes)")
    cluster.evaluate(expression.replace("{place}", str(cluster.directory)).replace("{node}", node))


@pytest.mark.parametrize(("expression", "reason"), DOCUMENTED["refused"])
def test_inapplicable_documented_console_calls_fail_with_reason(cluster, expression, reason):
    with pytest.raises(AssertionError, match=reason):
        cluster.evaluate(expression)


@pytest.mark.parametrize("page", DOCUMENTED["pages"])
def test_documented_pages_are_served(cluster, page):
    with urllib.request.urlopen(f"http://127.0.0.1:{cluster.http_port}{page}") as response:
        assert response.status == 200 and response.read()


def test_documented_metrics_keep_their_names(cluster):
    metrics = cluster.fetch("/metrics")
    assert [name for name in DOCUMENTED["metrics"] if f"\n# TYPE {name}" not in metrics] == []
