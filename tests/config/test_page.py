"""docs/configuration.md lists every key of flurm.toml with its default, and what slurm.conf calls it."""

from __future__ import annotations

from pathlib import Path

import pytest

from flurm.config import Config, NodeConfig, PartitionConfig, SlurmdConfig, load, settings
from flurm.config.slurmconf import SLURM_CONF, State
from flurm.config.slurmconf.parameters import KEYS, PARAMETERS
from tests.config.test_load import HOST, USER

PAGE = Path(__file__).parents[2] / "docs" / "configuration.md"
NOT_ACTED_ON = ", not acted on yet"
SECTIONS = {
    "## `[flurm]`": (Config(), settings.CLUSTER, SLURM_CONF.keys),
    "## `[[flurm.partitions]]`": (
        PartitionConfig(name=""), settings.PARTITION, SLURM_CONF.records["PartitionName"].keys,
    ),
    "## `[[flurm.nodes]]`": (NodeConfig(name=""), settings.NODE, SLURM_CONF.records["NodeName"].keys),
    "## `[flurm.slurmd]`": (SlurmdConfig(), settings.SLURMD, ()),
}  # fmt: skip


def rows_of(section: str) -> dict[str, list[str]]:
    """Key -> the cells behind it, of the tables of a section."""
    _, _, rest = PAGE.read_text().partition(f"\n{section}\n")
    lines = [line.strip("|").split("|") for line in rest.partition("\n## ")[0].splitlines() if line.startswith("| `")]
    return {cells[0].strip().strip("`"): [cell.strip() for cell in cells[1:]] for cells in lines}


def written(value: object) -> str:
    """A default as the page has it."""
    if value in (None, "", (), {}):
        return "none"
    if isinstance(value, bool):
        return str(value).lower()
    return f"`{value}`" if isinstance(value, str) else str(list(value) if isinstance(value, tuple) else value)


def is_found_out(record: object, name: str) -> bool:
    """Whether a default follows from the machine or from other keys, so that the page says it in words."""
    return not isinstance(record, Config) or any(
        getattr(load(None, machine=each), name) != getattr(record, name) for each in (HOST, USER)
    )


@pytest.mark.parametrize("section", SECTIONS)
def test_the_page_has_every_key_and_no_other(section):
    others = {"name", "nodes", "controllers"} if "flurm." in section else set(settings.CLUSTER_TABLES)
    assert {key.name for key in SECTIONS[section][1]} == set(rows_of(section)) - others


@pytest.mark.parametrize("section", SECTIONS)
def test_the_page_has_the_default_of_every_key(section):
    record, keys, _ = SECTIONS[section]
    rows, wrong = rows_of(section), {}
    for key in keys:
        value = getattr(record, key.target, None)
        if not rows[key.name][0].startswith(written(value)) and not is_found_out(record, key.target):
            wrong[key.name] = written(value)
    assert wrong == {}


@pytest.mark.parametrize("section", list(SECTIONS)[:3])
def test_the_page_has_slurms_name_of_every_key_and_says_where_nothing_comes_of_it(section):
    _, keys, slurm = SECTIONS[section]
    wrong = {}
    for key in keys:
        row = next((each for each in slurm if each.sets == key.target), None)
        words = [
            f"{each.key}={each.name}" for each in PARAMETERS if each.sets == key.target and section == "## `[flurm]`"
        ]
        lost = row is not None and row.state is State.DIFFERS and row.name not in KEYS
        said = (row.name if row else ", ".join(words)) + (NOT_ACTED_ON if lost else "")
        if rows_of(section)[key.name][1] != said.removeprefix(", "):
            wrong[key.name] = said.removeprefix(", ")
    assert wrong == {}


def test_the_page_says_which_keys_take_a_restart():
    rows = rows_of("## `[flurm]`")
    wanted = {key.name for key in settings.CLUSTER if key.restart}
    assert {name for name in rows if name not in settings.CLUSTER_TABLES and rows[name][2] == "yes"} == wanted
