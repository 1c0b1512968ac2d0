"""Changes after which existing objects would not fit the new code."""

import pytest

from flurm.upgrade.restart_reasons import find_changed_children, find_unconverted_state

SOURCE = """
class State(msgspec.Struct):
    count: int
class Counter(GenServer):
    vsn = 1
class Cache:
    def __init__(self):
        self.rows = {}
"""
NEW_FIELD = SOURCE.replace("count: int", "count: int; total: int = 0")
NEW_ATTRIBUTE = SOURCE + "        self.hits = 0\n"


@pytest.mark.parametrize(
    ("new", "reasons"),
    [
        (NEW_FIELD, ["the fields of the record m.State have changed"]),
        (NEW_FIELD.replace("vsn = 1", "vsn = 2"), []),
        (NEW_ATTRIBUTE, ["existing instances of m.Cache lack the new attribute hits"]),
        (NEW_ATTRIBUTE + "    hits = 0\n", []),
    ],
    ids=["new field", "new field with code_change", "new attribute", "new attribute with a class default"],
)
def test_state_without_conversion_needs_a_restart(new, reasons):
    assert list(find_unconverted_state("m", SOURCE, new)) == reasons


def test_new_supervised_child_needs_a_restart_but_a_changed_one_does_not():
    old = 'SPEC = Supervisor(children=(Child("a", "m:A"),))'
    assert list(find_changed_children("sup", old, old.replace("m:A", "m:B"))) == []
    assert list(find_changed_children("sup", old, old.replace("),)", '), Child("b", "m:B"))'))) == [
        "sup adds or removes the supervised process 'b'"
    ]
