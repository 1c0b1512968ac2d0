"""Tests of replacing code in modules that are imported and in use, and of undoing the replacement."""

import importlib
import sys
import textwrap
from pathlib import Path

import pytest

from flurm.otp import GenServer
from flurm.otp.code import CodeError, Loader, NotReplaceableError


class TempPackage:
    """A package on disk, private to one test, whose modules can be imported and replaced."""

    def __init__(self, directory: Path, name: str) -> None:
        self.directory, self.name = directory / name, name
        self.directory.mkdir()
        (self.directory / "__init__.py").write_text("")
        self.loader = Loader((name,), lambda cls: issubclass(cls, GenServer))

    def add_module(self, name: str, source: str):
        """Write and import a module, register it with the loader and return it."""
        (self.directory / f"{name}.py").write_text(textwrap.dedent(source))
        module = importlib.import_module(f"{self.name}.{name}")
        self.loader.cache_sources()
        return module

    def load(self, **sources: str):
        """Hot-load new source text for the modules named by the keywords."""
        return self.loader.load({
            f"{self.name}.{name}": (self.directory / f"new_{name}.py", textwrap.dedent(source))
            for name, source in sources.items()
        })  # fmt: skip


@pytest.fixture
def package(tmp_path, monkeypatch, request):
    name = f"replaced_{abs(hash(request.node.name))}"
    monkeypatch.syspath_prepend(str(tmp_path))
    yield TempPackage(tmp_path, name)
    for module_name in [module_name for module_name in sys.modules if module_name.partition(".")[0] == name]:
        del sys.modules[module_name]


def test_existing_function_references_run_new_code(package):
    module = package.add_module("m", "def f(x, y=1): return x + y\nTABLE = {'f': f}\n")
    function_ref = module.f
    package.load(m="def f(x, y=10): return x * y\nTABLE = {'f': f}\n")
    assert function_ref(2) == module.f(2) == module.TABLE["f"](2) == 20
    assert function_ref is module.f


def test_type_aliases_and_generic_classes_are_replaced(package):
    source = "type Key = {0}\nclass Box[T]:\n    def kind(self, item: T) -> Key: return '{0}'\n"
    module = package.add_module("m", source.format("int"))
    box = module.Box[int]()
    package.load(m=source.format("str"))
    assert (module.Key.__value__, box.kind(1), isinstance(box, module.Box)) == (str, "str", True)
    package.load(m=source.format("str").partition("\n")[2])
    assert not hasattr(module, "Key")


def test_existing_instances_get_new_methods(package):
    source = """
    class Base:
        def name(self): return "base"
    class Thing(Base):
        kind = "old"
        def __init__(self): self.count = 1
        def name(self): return "old " + super().name()
        def gone(self): return 1
    """
    module = package.add_module("m", source)
    instance = module.Thing()
    new = (
        source.replace("old", "new").replace("def gone", "def added")
        + "    @property\n        def twice(self): return 2\n"
    )
    package.load(m=new)
    assert (instance.name(), instance.kind, instance.added(), instance.twice) == ("new base", "new", 1, 2)
    assert not hasattr(instance, "gone")
    assert isinstance(instance, module.Thing)


def test_module_state_survives_because_only_changed_statements_run(package):
    module = package.add_module("m", "cache = {}\nmade = object()\ndef f(): return len(cache)\n")
    module.cache["x"] = 1
    before = module.made
    package.load(m="cache = {}\nmade = object()\n# a comment\ndef f(): return -len(cache)\n")
    assert module.f() == -1
    assert module.made is before


def test_new_statement_without_binding_is_executed(package):
    module = package.add_module("m", "seen = []\n")
    package.load(m="seen = []\nseen.append(1)\n")
    assert module.seen == [1]


def test_values_derived_from_changed_value_are_recomputed(package):
    module = package.add_module("m", "A = 1\nB = (A, A + 1)\ndef f(): return B\n")
    package.load(m="A = 10\nB = (A, A + 1)\ndef f(): return B\n")
    assert module.f() == (10, 11)


def test_constants_imported_by_name_are_updated(package):
    package.add_module("m", "LIMIT = 1\n")
    importer = package.add_module("user", f"from {package.name}.m import LIMIT as MOST\ndef f(): return MOST\n")
    load = package.load(m="LIMIT = 2\n")
    assert importer.f() == 2
    load.undo()
    assert importer.f() == 1


def test_actor_class_is_swapped_instead_of_patched(package):
    source = "from flurm.otp import GenServer\nclass P(GenServer):\n    vsn = 1\n"
    old = package.add_module("m", source).P
    load = package.load(m=source.replace("1", "2"))
    new = load.swapped[old]
    assert (old.vsn, new.vsn) == (1, 2)
    assert sys.modules[f"{package.name}.m"].P is new


RECORDS = """
import enum
from dataclasses import dataclass
from typing import NamedTuple
import msgspec
class Record(msgspec.Struct):
    a: int
class Colour(enum.Enum):
    RED = 1
class Pair(NamedTuple):
    a: int
@dataclass
class Data:
    a: int
def f(): return Record(1)
"""


CHANGES = [
    ("Struct):\n    a", "Struct):\n    b"),
    ("RED = 1", "RED = 2"),
    ("NamedTuple):\n    a", "NamedTuple):\n    b"),
    ("Data:\n    a", "Data:\n    b"),
]


@pytest.mark.parametrize("change", CHANGES)
def test_changed_record_or_enum_is_rejected_without_side_effects(package, change):
    module = package.add_module("m", RECORDS)
    function_ref = module.f
    with pytest.raises(NotReplaceableError, match="rolling upgrade"):
        package.load(m=RECORDS.replace(*change).replace("Record(1)", "Record(2)"))
    assert function_ref().a == 1


def test_unchanged_records_keep_identity_when_functions_are_replaced(package):
    module = package.add_module("m", RECORDS)
    before = (module.Record, module.Colour)
    package.load(m=RECORDS.replace("Record(1)", "Record(2)"))
    assert module.f().a == 2
    assert (module.Record, module.Colour) == before


def test_actor_state_class_may_change_unless_another_module_uses_it(package):
    source = """
    import msgspec
    from flurm.otp import GenServer
    class State(msgspec.Struct):
        a: int
    class P(GenServer):
        vsn = 1
    """
    module = package.add_module("m", source)
    package.load(m=source.replace("a: int", "a: int\n        b: int = 0"))
    assert module.State(1).b == 0
    package.add_module("user", f"from {package.name} import m\ndef f(): return m.State(1)\n")
    with pytest.raises(NotReplaceableError, match="State"):
        package.load(m=source)


def test_undo_restores_module(package):
    source = "A = 1\ndef f(): return A\nclass C:\n    def g(self): return 1\ndef gone(): return 5\n"
    module = package.add_module("m", source)
    function_ref, instance, names = module.f, module.C(), dict(vars(module))
    load = package.load(
        m="A = 2\ndef f(): return -A\nclass C:\n    def g(self): return 2\n    def h(self): pass\nD = 1\n"
    )
    assert (function_ref(), instance.g(), hasattr(module, "gone"), module.D) == (-2, 2, False, 1)
    load.undo()
    assert (function_ref(), instance.g(), module.gone(), hasattr(instance, "h")) == (1, 1, 5, False)
    assert {name: value for name, value in vars(module).items() if name != "__builtins__"} == {
        name: value for name, value in names.items() if name != "__builtins__"
    }


def test_module_can_be_reloaded_repeatedly(package):
    module = package.add_module("m", "def f(): return 0\nclass C:\n    def g(self): return 0\n")
    function_ref, instance = module.f, module.C()
    for number in range(1, 4):
        package.load(m=f"def f(): return {number}\nclass C:\n    def g(self): return {number}\n")
        assert (function_ref(), instance.g()) == (number, number)


@pytest.mark.parametrize(
    ("new", "message"),
    [
        ("def f(:\n", "line 1"),
        ("def f(): return 2\nraise ValueError('no')\n", "new_m.py, line 2: ValueError: no"),
        ("def f(): return 2\nimport nothing_of_this_name\n", "ModuleNotFoundError"),
        ("def f(): return 2\nX = undefined\n", "NameError"),
    ],
)
def test_load_error_reports_location_and_changes_nothing(package, new, message):
    module = package.add_module("m", "def f(): return 1\n")
    function_ref = module.f
    with pytest.raises(CodeError, match=message):
        package.load(m=new)
    assert function_ref() == module.f() == 1


def test_failure_in_second_module_rolls_back_first(package):
    first = package.add_module("a", "def f(): return 1\n")
    package.add_module("b", f"from {package.name}.a import f\ndef g(): return f()\n")
    with pytest.raises(CodeError):
        package.load(a="def f(): return 2\n", b=f"from {package.name}.a import f\nassert f() != 2\ndef g(): return 0\n")
    assert first.f() == 1


def test_changed_slots_or_bases_are_rejected(package):
    module = package.add_module("m", "class B: pass\nclass C(B):\n    __slots__ = ('a',)\n")
    for new in (
        "class B: pass\nclass C(B):\n    __slots__ = ('a', 'b')\n",
        "class B: pass\nclass C:\n    __slots__ = ('a',)\n",
    ):
        with pytest.raises(NotReplaceableError):
            package.load(m=new)
    assert module.C.__slots__ == ("a",)


def test_a_module_of_another_package_is_refused(package):
    with pytest.raises(CodeError, match="not in any of the reloadable packages"):
        package.loader.load({"json": (Path("json.py"), "x = 1")})


def test_the_traceback_of_new_code_shows_the_new_source(package):
    import traceback

    module = package.add_module("m", "def f(): return 1\n")
    new = package.directory / "new_m.py"
    new.write_text("def f():\n    return 1 / 0  # the new line\n")
    package.load(m=new.read_text())
    try:
        module.f()
    except ZeroDivisionError:
        assert "# the new line" in traceback.format_exc()
