"""The generated configuration reference is up to date, and covers every key with its type and default."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from flurm.config import Config, NodeConfig, PartitionConfig, SlurmdConfig, load, settings
from flurm.config.reference import flurm_toml, slurm_conf
from flurm.config.reference.markdown import descriptions
from flurm.config.slurmconf import SLURM_CONF, Support
from flurm.config.slurmconf.parameters import PARAMETERS
from tests.support.config.config_files import HOST, USER

PAGE = Path(__file__).parents[3] / "docs" / "reference" / flurm_toml.PAGE
DIFFERS_SUFFIX = " (differs)"
SECTIONS = {
    "## `[flurm]`": (Config(), settings.CLUSTER, SLURM_CONF.keys),
    "## `[[flurm.partitions]]`": (
        PartitionConfig(name=""), settings.PARTITION, SLURM_CONF.records["PartitionName"].keys,
    ),
    "## `[[flurm.nodes]]`": (NodeConfig(name=""), settings.NODE, SLURM_CONF.records["NodeName"].keys),
    "## `[flurm.slurmd]`": (SlurmdConfig(), settings.SLURMD, ()),
}  # fmt: skip


def rows_of(section: str) -> dict[str, list[str]]:
    """Return the table cells after the type column for each key in a section of the reference."""
    _, _, rest = PAGE.read_text().partition(f"\n{section}\n")
    lines = [line.strip("|").split("|") for line in rest.partition("\n## ")[0].splitlines() if line.startswith("| `")]
    return {cells[0].strip().strip("`"): [cell.strip() for cell in cells[2:]] for cells in lines}


def format_default(value: object) -> str:
    """Format a default value as the reference does."""
    if value in (None, "", (), {}):
        return "none"
    return f"`{json.dumps(value)}`"


def is_computed_default(record: object, name: str) -> bool:
    """Return whether a default depends on the host or on other keys, so that the reference describes it in prose."""
    return not isinstance(record, Config) or any(
        getattr(load(None, machine=machine), name) != getattr(record, name)
        for machine in (HOST, USER, replace(USER, ordinary_uid=1000))
    )


@pytest.mark.parametrize("section", SECTIONS)
def test_reference_lists_exactly_the_existing_keys(section):
    non_keys = {"name", "nodes", "controllers"} if "flurm." in section else set(settings.CLUSTER_TABLES)
    assert {key.name for key in SECTIONS[section][1]} == set(rows_of(section)) - non_keys


@pytest.mark.parametrize("section", SECTIONS)
def test_reference_has_default_of_every_key(section):
    record, keys, _ = SECTIONS[section]
    rows, mismatches = rows_of(section), {}
    for key in keys:
        value = getattr(record, key.target, None)
        if not rows[key.name][0].startswith(format_default(value)) and not is_computed_default(record, key.target):
            mismatches[key.name] = format_default(value)
    assert mismatches == {}


@pytest.mark.parametrize("section", list(SECTIONS)[:3])
def test_reference_has_slurm_name_of_every_key_and_marks_differences(section):
    _, keys, slurm = SECTIONS[section]
    mismatches = {}
    for key in keys:
        row = next((entry for entry in slurm if entry.setting == key.target), None)
        parameters = [
            f"{entry.key}={entry.name}"
            for entry in PARAMETERS
            if entry.setting == key.target and section == "## `[flurm]`"
        ]
        differs = row is not None and row.state is Support.DIFFERS
        expected = (row.name if row else ", ".join(parameters)) + (DIFFERS_SUFFIX if differs else "")
        if rows_of(section)[key.name][1] != expected.removeprefix(", "):
            mismatches[key.name] = expected.removeprefix(", ")
    assert mismatches == {}


def test_reference_marks_keys_that_need_restart():
    rows = rows_of("## `[flurm]`")
    expected = {key.name for key in settings.CLUSTER if key.restart}
    assert {name for name in rows if name not in settings.CLUSTER_TABLES and rows[name][2] == "yes"} == expected


@pytest.mark.parametrize("generator", [flurm_toml, slurm_conf], ids=lambda each: each.PAGE)
def test_the_committed_page_is_up_to_date(generator):
    assert PAGE.with_name(generator.PAGE).read_text() == generator.render(), "run `make reference`"


def test_exactly_the_computed_defaults_are_described_in_words():
    described = {key.name for key in settings.CLUSTER if descriptions("flurm")[key.name].default}
    computed = {key.name for key in settings.CLUSTER if is_computed_default(Config(), key.target)}
    assert described == computed


@pytest.mark.parametrize("table", slurm_conf.TABLES)
def test_every_slurm_conf_key_is_described_and_no_other(table):
    keys = slurm_conf.TABLES[table]
    texts = {key.name: slurm_conf.summarize(table, key) if key.state is Support.SUPPORTED else key.note for key in keys}
    assert [name for name, text in texts.items() if not text] == []
    assert descriptions(table).keys() <= texts.keys()


def test_types_show_the_bounds_and_choices_of_the_parser():
    types = {key.name: flurm_toml.describe_type(key.parse) for key in settings.CLUSTER}
    assert (types["return_to_service"], types["auth_type"]) == ("integer, 0 to 2", "`munge`, `none`, `slurm`")


def test_loading_a_configuration_does_not_import_the_reference():
    code = "import sys; from flurm.config import load; load(None); print('flurm.config.reference' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"
