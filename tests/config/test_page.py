"""The generated configuration reference is up to date, and covers every key with its type and default."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from flurm.config import Config, NodeConfig, PartitionConfig, SlurmdConfig, load, settings
from flurm.config.reference import flurm_toml, slurm_conf
from flurm.config.reference.markdown import descriptions
from flurm.config.slurmconf import SLURM_CONF, State
from flurm.config.slurmconf.parameters import KEYS, PARAMETERS
from tests.config.test_load import HOST, USER

PAGE = Path(__file__).parents[2] / "docs" / "reference" / flurm_toml.PAGE
NOT_ACTED_ON = " (differs)"
SECTIONS = {
    "## `[flurm]`": (Config(), settings.CLUSTER, SLURM_CONF.keys),
    "## `[[flurm.partitions]]`": (
        PartitionConfig(name=""), settings.PARTITION, SLURM_CONF.records["PartitionName"].keys,
    ),
    "## `[[flurm.nodes]]`": (NodeConfig(name=""), settings.NODE, SLURM_CONF.records["NodeName"].keys),
    "## `[flurm.slurmd]`": (SlurmdConfig(), settings.SLURMD, ()),
}  # fmt: skip


def rows_of(section: str) -> dict[str, list[str]]:
    """Key -> the cells after its type, of the tables of a section."""
    _, _, rest = PAGE.read_text().partition(f"\n{section}\n")
    lines = [line.strip("|").split("|") for line in rest.partition("\n## ")[0].splitlines() if line.startswith("| `")]
    return {cells[0].strip().strip("`"): [cell.strip() for cell in cells[2:]] for cells in lines}


def written(value: object) -> str:
    """A default as the page has it."""
    if value in (None, "", (), {}):
        return "none"
    return f"`{json.dumps(value)}`"


def is_found_out(record: object, name: str) -> bool:
    """Whether a default follows from the machine or from other keys, so that the page says it in words."""
    return not isinstance(record, Config) or any(
        getattr(load(None, machine=each), name) != getattr(record, name)
        for each in (HOST, USER, replace(USER, ordinary_uid=1000))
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


@pytest.mark.parametrize("generator", [flurm_toml, slurm_conf], ids=lambda each: each.PAGE)
def test_the_committed_page_is_up_to_date(generator):
    assert PAGE.with_name(generator.PAGE).read_text() == generator.render(), "run `make reference`"


def test_exactly_the_computed_defaults_are_described_in_words():
    described = {key.name for key in settings.CLUSTER if descriptions("flurm")[key.name].default}
    computed = {key.name for key in settings.CLUSTER if is_found_out(Config(), key.target)}
    assert described == computed


@pytest.mark.parametrize("table", slurm_conf.TABLES)
def test_every_slurm_conf_key_is_described_and_no_other(table):
    keys = slurm_conf.TABLES[table]
    texts = {key.name: slurm_conf.summarize(table, key) if key.state is State.ACTS else key.note for key in keys}
    assert [name for name, text in texts.items() if not text] == []
    assert descriptions(table).keys() <= texts.keys()


def test_types_show_the_bounds_and_choices_of_the_parser():
    types = {key.name: flurm_toml.describe_type(key.parse) for key in settings.CLUSTER}
    assert (types["return_to_service"], types["auth_type"]) == ("integer, 0 to 2", "`munge`, `none`, `slurm`")


def test_loading_a_configuration_does_not_import_the_reference():
    code = "import sys; from flurm.config import load; load(None); print('flurm.config.reference' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"
