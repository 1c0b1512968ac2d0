"""FLURM acts on every key, flag and plugin in the manual pages of Slurm 26.05, or `check-config` reports it.

tests/unit/config/test_key_coverage.py requires a test for each slurm.conf key and flag that is listed as supported.
"""

import gzip
import re

import pytest

from flurm.config.slurmconf import SLURM_CONF, Support
from flurm.config.slurmconf.companions import CGROUP_CONF, GRES_CONF
from flurm.config.slurmconf.parameters import OPTION_LIST_KEYS, split_options
from tests.support.config.config_files import run_check
from tests.support.slurm.chroots import SID
from tests.thorough import thorough_only

pytestmark = [
    thorough_only,
    pytest.mark.skipif(not SID.is_ready(), reason="needs the Slurm 26.05 root; run make roots"),
    pytest.mark.parametrize("grammar", [SLURM_CONF, GRES_CONF, CGROUP_CONF], ids=lambda grammar: grammar.file),
]

RECORD_BY_SECTION = {"NODE": "NodeName", "DOWN": "DownNodes", "PARTITION": "PartitionName", "DESCRIPTION": "Name"}
LINE_STARTS = {"NodeName": "NodeName=a ", "PartitionName": "PartitionName=a ", "Name": "Name=gpu File=/dev/null "}
OTHER_LISTS = {"JobCompPassScript", "MailProg", "Name"}
"""Keys under which the manual lists environment variables or examples instead of values."""
REJECTED = {"JobSubmitPlugins=defaults", "JobSubmitPlugins=partition", "JobSubmitPlugins=pbs", "TLSType=tls/s2n"}
"""Values with which FLURM does not start, because ignoring them would drop a site's rules or encryption."""
PREREQUISITES = {"PreemptMode": "PreemptType=preempt/qos\n", "PreemptType": "PreemptMode=CANCEL\n"}


def documented_entries(grammar):
    """Yield (table, key, heading, depth) for each list entry before the page's examples and appendices."""
    page = gzip.decompress((SID.directory() / f"usr/share/man/man5/{grammar.file}.5.gz").read_bytes()).decode()
    for section in re.split(r'\.SH "(?:EXAMPLE|PROLOG)', re.sub(r"\\f.|\\", "", page))[0].split('\n.SH "'):
        depth, key, word = 0, "", section.partition('"')[0].split()[0]
        table = grammar.record(RECORD_BY_SECTION.get(word, word)) or grammar
        for macro, heading, name in re.findall(r"^\.(?:(RS|RE)|TP.*\n((\w+).*))", section, re.MULTILINE):
            depth += {"RS": 1, "RE": -1}.get(macro, 0)
            if name:
                key = key if depth else name
                yield table, key, heading, depth


def documented_values(grammar):
    """Yield (table, key, value) for each entry below a key, and each choice in a heading such as Key=<a|b>."""
    for table, key, heading, depth in documented_entries(grammar):
        if not depth and (choices := re.search(r"=<([\w/]+(?:\|[\w/]+)+)", heading)):
            yield from ((table, table.key(key), value) for value in choices[1].split("|"))
        elif depth and key not in OTHER_LISTS and (entry := re.fullmatch(r"([\w/<>]+)(=.*)?( \(.*\))?\s*", heading)):
            takes_value = entry[2] or entry[1] == "ttl"  # The heading of ttl does not show its value.
            yield table, table.key(key), entry[1] + ("=1" if takes_value else "")


def check_value(directory, grammar, table, key, value):
    """Return the report of `check-config` on a file that sets one key."""
    start = "" if table is grammar else LINE_STARTS[table.name]
    return run_check(directory, grammar.file, f"{PREREQUISITES.get(key.name, '')}{start}{key.name}={value}")


def test_every_documented_key_is_in_the_tables(grammar):
    keys = [(table, key) for table, key, _, depth in documented_entries(grammar) if not depth]
    assert len(keys) >= 10
    assert [key for table, key in keys if not (table.key(key) or grammar.record(key))] == []


def find_problem(directory, grammar, table, key, value):
    """Return how `check-config` mishandles a documented value, or None."""
    report = check_value(directory, grammar, table, key, value)
    if f"{key.name}={value}" in REJECTED:
        return None if "does not support" in str(report.get("errors")) else "it is not named as unsupported"
    if "errors" in report or "flurmd cannot start" in str(report):
        return f"it is rejected: {report}"
    row = key
    if table is SLURM_CONF and key.name in OPTION_LIST_KEYS:
        ((_, row, _),) = split_options(key.name, value)
        if row is None:
            return "it is not in the table of options"
    elif value.lower() in key.compatible:
        return None
    elif key.state is Support.SUPPORTED and "made_up" not in str(
        check_value(directory, grammar, table, key, "made_up")
    ):
        return "the key accepts any value silently"
    if row.state is Support.SUPPORTED:
        return None
    lines = [*report.get("differs", ()), *report.get("accepted", ())]
    is_explained = row.note and any(value.partition("=")[0] in line and row.note in line for line in lines)
    return None if is_explained else "its consequence is not reported"


def test_every_documented_value_is_implemented_or_reported_with_its_consequence(grammar, tmp_path):
    values = list(documented_values(grammar))
    assert len(values) >= (500 if grammar is SLURM_CONF else 15)
    problems = [
        f"{key.name}={value}: {problem}"
        for table, key, value in values
        if (problem := find_problem(tmp_path, grammar, table, key, value))
    ]
    assert not problems, "\n".join(problems)
