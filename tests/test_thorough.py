"""The thorough tests by parts: none is forgotten, and who asks for a part that there is not is told which there are."""

from __future__ import annotations

import shutil
import subprocess
import sys
from unittest import mock

import pytest

from tests.long_ones import PORTIONS, LongOnesFirst
from tests.thorough import PARTS, TESTS, files_of, part_of


def run(*words, cwd=TESTS.parent):
    return subprocess.run([sys.executable, "-m", *words], cwd=cwd, capture_output=True, text=True, check=False)


def test_a_test_that_belongs_to_no_part_fails_the_collection(tmp_path):
    for name in ("__init__.py", "conftest.py", "thorough.py"):
        (tmp_path / "tests").mkdir(exist_ok=True)
        shutil.copy(TESTS / name, tmp_path / "tests")
    (tmp_path / "tests" / "test_new.py").write_text("def test_something(): pass\n")
    done = run("pytest", "--collect-only", "-p", "no:cacheprovider", "tests", cwd=tmp_path)
    assert done.returncode == pytest.ExitCode.INTERRUPTED
    assert "tests/test_new.py belongs to no part: add it to PARTS" in done.stdout


def test_what_the_parts_name_is_there_and_each_has_tests():
    named = [TESTS / place for part in PARTS.values() for place in part.places.split()]
    assert [place for place in named if not place.exists()] == []
    assert [name for name in PARTS if not files_of(name)] == []


def test_long_files_are_dealt_out_first_and_in_turns_and_others_whole():
    assert [name for name in PORTIONS if not (TESTS / name).exists()] == []
    seeds, stories, others = (
        [f"tests/{file}::test[{number}]" for number in range(count)]
        for file, count in (("sim/test_tree.py", 3), ("client/test_goldens.py", 31), ("core/test_jobs.py", 40))
    )
    tests, worker = [*stories, *others, *seeds], mock.Mock(shutting_down=False)
    dealer = LongOnesFirst(mock.Mock(getvalue={"tx": ["popen"]}.get))
    dealer.add_node(worker)
    dealer.add_node_collection(worker, tests)
    dealer.schedule()
    dealt = []
    for (portion,), _ in worker.send_runtest_some.call_args_list:  # it grows meanwhile
        dealt.append([tests[each] for each in portion])
        for each in portion:
            dealer.mark_test_complete(worker, each)
    assert dealt == [seeds[:1], stories[:30], seeds[1:2], stories[30:], seeds[2:], others]


def test_the_nearest_folder_decides():
    assert part_of(TESTS / "faults/test_storage.py") == "faults"
    assert part_of(TESTS / "faults/test_rolling.py") == "upgrade"


def test_the_parts_are_listed_with_a_line_each():
    done = run("tests.thorough", "?")
    assert (done.returncode, [line.split()[0] for line in done.stdout.splitlines()]) == (0, list(PARTS))


def test_a_part_that_there_is_not_is_refused_with_those_that_there_are():
    done = run("tests.thorough", "wires")
    assert (done.returncode, done.stdout) == (2, "")
    assert "'wires'" in done.stderr and all(f"\n{name} " in done.stderr for name in PARTS)


def test_tests_ask_in_one_place_whether_the_run_is_thorough():
    variable = "FLURM_" + "THOROUGH"
    assert [file.name for file in TESTS.rglob("*.py") if variable in file.read_text()] == ["thorough.py"]
