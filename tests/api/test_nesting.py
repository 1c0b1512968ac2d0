"""The way from the tree's shape to the installed one, and back (flurm/nesting.py)."""

import re
from pathlib import Path

import pytest

from flurm import nesting, nesting_aliases
from flurm.otp.code import CodeError
from flurm.otp.release import Instruction, make, read, read_relup
from flurm.otp.reshaping import reshaped

TREE = Path(nesting.__file__).parents[1]
SHORT = "|".join(nesting.BESIDE)


@pytest.mark.parametrize(
    ("in_the_tree", "installed"),
    [
        ("from protocol import messages as wire", "from flurm.protocol import messages as wire"),
        ("    from actors.net.agent import (", "    from flurm.actors.net.agent import ("),
        ("import actors.net.peers.wire as wire", "import flurm.actors.net.peers.wire as wire"),
        ('Child("a", "actors.tracer:Tracer")', 'Child("a", "flurm.actors.tracer:Tracer")'),
        ('f"supervisors.{ROOT}:SPEC"', 'f"flurm.supervisors.{ROOT}:SPEC"'),
        ("from protocols import x", None),
        ("    from actors that have died", None),
        ('{"supervisors": 1, "protocol.md": "protocol.decode: failed"}', None),
    ],
)
def test_imports_and_names_of_classes_change_and_nothing_else(in_the_tree, installed):
    assert nesting.source_in(in_the_tree, nested=True) == (installed or in_the_tree)
    assert nesting.source_in(installed or in_the_tree, nested=False) == in_the_tree


def test_no_source_keeps_a_short_name_and_each_comes_back_as_it_was():
    """A name that this finds goes through `nesting.own`, on the same line; an import is written with `from`."""
    left = []
    for path in (each for package in nesting.packages(False) for each in (TREE / package).rglob("*.py")):
        nested = nesting.source_in(source := path.read_text(), nested=True)
        assert nesting.source_in(nested, nested=False) == source, path
        for found in re.finditer(rf"""(?m)^\s*import ({SHORT})\b|(?<!own\()(?<!"")["']({SHORT})\.(\w*)""", nested):
            package, module = found[1] or found[2], found[3]
            if not module or (TREE / package / module).is_dir() or (TREE / package / f"{module}.py").exists():
                left.append(f"{path.relative_to(TREE)}: {found[0].strip()}")
    assert left == []
    assert nesting_aliases.NAMES == nesting.BESIDE


def test_a_release_is_copied_in_the_other_shape_with_its_instructions_and_a_sites_package(tmp_path):
    files = {
        "flurm/__init__.py": "", "flurm/page.html": "from actors import x", "protocol/__init__.py": "",
        "supervisors/__init__.py": "", "actors/a.py": "from protocol import b\n", "site/s.py": "from actors import a\n",
        "relup.toml": """from="1"\nto="2"\n[[instruction]]\ndo="update"\nmodule = "actors.a"\nextra = 'a "b"'\n""",
    }  # fmt: skip
    for name, text in files.items():
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tree" / name).write_text(text)
    release = make(tmp_path / "tree", "flurm", "2", [*nesting.packages(False), "site"])

    nested = reshaped(release, True, tmp_path / "copies")

    assert (nested.packages, nested) == (("flurm", "site"), read(nested.directory))
    assert nested.path("flurm.actors.a").read_text() == "from flurm.protocol import b\n"
    assert [(nested.directory / it).read_text() for it in ("site/s.py", "flurm/page.html")] == [
        files["site/s.py"], files["flurm/page.html"],
    ]  # fmt: skip
    assert read_relup(nested, "1").instructions == (Instruction("update", "flurm.actors.a", 'a "b"'),)
    assert reshaped(nested, False, tmp_path / "copies").modules == release.modules
    assert reshaped(release, False, tmp_path / "copies") is release
    with pytest.raises(CodeError, match="cannot be copied"):
        reshaped(release, True, tmp_path / "tree" / "relup.toml")
