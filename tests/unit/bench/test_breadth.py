"""The breadth benchmark's tables are complete, and its report ranks and flags what it should."""

import re

import pytest

from bench.breadth import report
from bench.breadth.__main__ import CASES, select_cases
from bench.breadth.commands import UNTIMED
from bench.breadth.meter import Cost
from bench.breadth.operation import LARGE, Case, Interface, Operation, Size, draw_sizes
from flurm.cli.command_catalog import describe_command
from flurm.cli.slurm_programs import CLIENT_COMMANDS
from flurm.web.routes import FILES, PAGES

UNTIMED_COMMANDS = [name for names in UNTIMED.values() for name in names]
UNTIMED_PAGES = {"/admin/{form}", "/users", "/tree", "/login", "/static/{name}"}
"""These are for operators, or show nothing of the cluster."""
COMMAND_LINES = (Interface.HOST, Interface.LAPTOP, Interface.ADMIN)
USUAL, TENFOLD = draw_sizes(1, LARGE), draw_sizes(1, 10 * LARGE)
COST = Cost(wall_ms=1000, cpu_ms=1000, memory_mib=100)


def is_timed(command):
    start = "(^|flurm )" if command in CLIENT_COMMANDS else "flurm "
    codes = [case.operation.code for case in CASES if case.interface in COMMAND_LINES]
    return any(re.search(f"{start}{command}( |$)", code) for code in codes)


def find_missing_commands(*path):
    name = " ".join(path)
    if name in UNTIMED_COMMANDS:
        return []
    if subcommands := describe_command(*path).subcommands:
        return [missing for subcommand in subcommands for missing in find_missing_commands(*path, subcommand)]
    return [] if is_timed(name) else [name]


def test_every_command_is_timed_or_has_a_reason():
    assert find_missing_commands() == []


def test_reasons_are_for_commands_that_exist_and_are_not_timed():
    for name in UNTIMED_COMMANDS:
        assert describe_command(*name.split()).summary and not is_timed(name), name


def test_every_page_for_users_is_timed():
    paths = [case.operation.code.split()[1].partition("?")[0] for case in CASES if case.interface is Interface.WEB]
    patterns = {route: re.sub(r"\{\w+\}", "[^/]+", route) for route in PAGES | FILES}
    missing = {route for route, pattern in patterns.items() if not any(re.fullmatch(pattern, path) for path in paths)}
    assert missing == UNTIMED_PAGES


def test_names_are_unique_and_include_the_references():
    names = [case.name for case in CASES]
    assert len(set(names)) == len(names) and set(report.REFERENCES.values()) <= set(names)


def test_selection_includes_the_reference():
    assert [case.name for case in select_cases("host: squeue --json")] == ["host: flurm queue", "host: squeue --json"]


def test_seed_decides_the_sizes():
    assert draw_sizes(1, LARGE) == USUAL != draw_sizes(2, LARGE)


@pytest.mark.parametrize(
    ("grows", "larger", "flags"),
    [
        (None, COST, []),
        (None, COST._replace(cpu_ms=3000), ["CPU"]),
        (Size.QUEUE, Cost(10_000, 10_000, 1000), []),
        (Size.QUEUE, Cost(100_000, 100_000, 1000), ["wall", "CPU"]),
        (Size.BYTES, Cost(10_000, 10_000, 1000), ["memory"]),
    ],
)
def test_growth_beyond_the_output_is_flagged(grows, larger, flags):
    result = report.Result(Case(Interface.HOST, Operation("flurm it", ":", grows)), COST, larger)
    assert report.find_excess_growth(result, USUAL, TENFOLD) == flags


def test_worst_ratio_comes_first():
    reference, slow = select_cases("host: squeue --json")
    results = [report.Result(reference, COST, COST), report.Result(slow, COST, COST._replace(cpu_ms=7000))]
    assert report.format_results(results, USUAL, TENFOLD).splitlines()[1].split()[:5] == [
        "host:", "squeue", "--json", "queue", "7.0",
    ]  # fmt: skip
