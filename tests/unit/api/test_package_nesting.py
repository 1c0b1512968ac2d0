"""Tests of converting between the source tree's package layout and the installed, nested layout."""

import re
from pathlib import Path

import pytest

from flurm import nesting
from flurm.otp.code import CodeError
from flurm.otp.release import Instruction, build_release, read_release, read_relup
from flurm.otp.release_layout import convert_layout
from tests.thorough import thorough_only

TREE = Path(nesting.__file__).parents[1]
SHORT_NAMES = "|".join(nesting.SIBLING_PACKAGES)


@pytest.mark.parametrize(
    ("in_tree", "installed"),
    [
        ("from protocol import messages as wire", "from flurm.protocol import messages as wire"),
        ("    from actors.flurmd.steps import (", "    from flurm.actors.flurmd.steps import ("),
        ("import actors.flurmd.steps as steps", "import flurm.actors.flurmd.steps as steps"),
        ('Child("a", "actors.tracer:Tracer")', 'Child("a", "flurm.actors.tracer:Tracer")'),
        ('f"supervisors.{ROOT}:SPEC"', 'f"flurm.supervisors.{ROOT}:SPEC"'),
        ("from protocols import x", None),
        ("    from actors that have died", None),
        ('{"supervisors": 1, "protocol.md": "protocol.decode: failed"}', None),
    ],
)
def test_only_imports_and_class_paths_are_rewritten(in_tree, installed):
    assert nesting.convert_source(in_tree, nested=True) == (installed or in_tree)
    assert nesting.convert_source(installed or in_tree, nested=False) == in_tree


@thorough_only
def test_all_sources_round_trip_without_leftover_short_names():
    """To fix a failure, wrap the name in `nesting.runtime_module_name` on the same line, or use a `from` import."""
    leftovers = []
    for path in (file for package in nesting.packages(False) for file in (TREE / package).rglob("*.py")):
        nested = nesting.convert_source(source := path.read_text(), nested=True)
        assert nesting.convert_source(nested, nested=False) == source, path
        for match in re.finditer(
            rf"""(?m)^\s*import ({SHORT_NAMES})\b|(?<!runtime_module_name\()(?<!"")["']({SHORT_NAMES})\.(\w*)""", nested
        ):
            package, module = match[1] or match[2], match[3]
            if not module or (TREE / package / module).is_dir() or (TREE / package / f"{module}.py").exists():
                leftovers.append(f"{path.relative_to(TREE)}: {match[0].strip()}")
    assert leftovers == []


def test_release_is_converted_with_its_relup_and_site_package(tmp_path):
    files = {
        "flurm/__init__.py": "", "flurm/page.html": "from actors import x", "protocol/__init__.py": "",
        "supervisors/__init__.py": "", "actors/a.py": "from protocol import b\n", "site/s.py": "from actors import a\n",
        "relup.toml": """from="1"\nto="2"\n[[instruction]]\ndo="update"\nmodule = "actors.a"\nextra = 'a "b"'\n""",
    }  # fmt: skip
    for name, text in files.items():
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tree" / name).write_text(text)
    release = build_release(tmp_path / "tree", "flurm", "2", [*nesting.packages(False), "site"])

    nested = convert_layout(release, True, tmp_path / "copies")

    assert (nested.packages, nested) == (("flurm", "site"), read_release(nested.directory))
    assert nested.path("flurm.actors.a").read_text() == "from flurm.protocol import b\n"
    assert [(nested.directory / file).read_text() for file in ("site/s.py", "flurm/page.html")] == [
        files["site/s.py"], files["flurm/page.html"],
    ]  # fmt: skip
    assert read_relup(nested, "1").instructions == (Instruction("update", "flurm.actors.a", 'a "b"'),)
    assert convert_layout(nested, False, tmp_path / "copies").modules == release.modules
    assert convert_layout(release, False, tmp_path / "copies") is release
    with pytest.raises(CodeError, match="cannot be copied"):
        convert_layout(release, True, tmp_path / "tree" / "relup.toml")
