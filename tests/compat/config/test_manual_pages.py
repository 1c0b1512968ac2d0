"""The key tables contain every key that the manual pages of Slurm 26.05 define."""

import gzip
import re

import pytest

from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.companions import CGROUP_CONF, GRES_CONF
from tests.support.slurm.chroots import SID
from tests.thorough import thorough_only

pytestmark = thorough_only


def documented_keys(file):
    """Yield (section, name) for each top-level entry before the page's examples and appendices."""
    page = gzip.decompress((SID.directory() / f"usr/share/man/man5/{file}.5.gz").read_bytes()).decode()
    for section in re.split(r'\.SH "(?:EXAMPLE|PROLOG)', page)[0].split('\n.SH "'):
        depth = 0
        for macro, name in re.findall(r"^\.(?:(RS|RE)|TP.*\n(?:\\f.)?(\w+))", section, re.MULTILINE):
            depth += {"RS": 1, "RE": -1}.get(macro, 0)
            if name and not depth:
                yield section.partition('"')[0], name


@pytest.mark.parametrize("grammar", [SLURM_CONF, GRES_CONF, CGROUP_CONF], ids=lambda grammar: grammar.file)
def test_every_documented_key_is_in_the_tables(grammar):
    if not SID.is_ready():
        pytest.skip("needs the Slurm 26.05 root; run make roots")
    records = {"NODE": "NodeName", "DOWN": "DownNodes", "PARTITION": "PartitionName", "DESCRIPTION": "Name"}
    keys = list(documented_keys(grammar.file))
    assert len(keys) >= 10
    for section, name in keys:
        word = section.split()[0]
        table = grammar.record(records.get(word, word)) or grammar
        assert table.key(name) or grammar.record(name), f"{section}: {name}"
