"""Scripts as editors on Windows save them, for `flurm run`, `flurm submit` and the Python API."""

from pathlib import Path

import click
import pytest

from flurm.api.options import build_script
from flurm.cli.job_commands import _refuse_source_file_as_command, read_batch_script
from flurm.client import batch_submit
from flurm.client.errors import CommandError
from flurm.client.sbatch.command import read_script

SCRIPT = "#!/bin/sh\n#SBATCH -J grün\necho a \\\n  b\n"
SAVED = [SCRIPT.replace("\n", end) for end in ("\r\n", "\r\r\n", "\r")]
SAVED += [f"\ufeff{SCRIPT}", f"\ufeff{SAVED[0]}"]


@pytest.fixture(params=[0o644, 0o755], ids=["plain", "executable"])
def path(tmp_path, request):
    (tmp_path / "job.sh").touch(request.param)
    return tmp_path / "job.sh"


@pytest.mark.parametrize("text", SAVED)
def test_script_is_converted_except_by_sbatch(path, text):
    path.write_bytes(text.encode())
    assert batch_submit.is_batch_script(str(path))
    assert read_batch_script([str(path)]).text == build_script(path).text == build_script(text).text == SCRIPT
    with pytest.raises(CommandError, match=r"line breaks|does not look like"):
        read_script([str(path)])


def test_carriage_return_inside_a_line_is_kept(path):
    path.write_bytes(b"#!/bin/sh\r\ntr -d '\r'\r\n")
    assert read_batch_script([str(path)]).text == "#!/bin/sh\ntr -d '\r'\n"


def test_utf16_is_refused_with_advice(path):
    path.write_bytes(SCRIPT.encode("utf-16"))
    assert batch_submit.is_batch_script(str(path))
    with pytest.raises(CommandError, match="Save it as UTF-8"):
        read_batch_script([str(path)])


def test_empty_script_is_refused_as_such(path):
    with pytest.raises(click.ClickException, match=r"job\.sh is empty"):
        _refuse_source_file_as_command([str(path)], [str(path)])


def test_only_a_shell_is_reported_to_misread_windows_line_endings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("dos").write_bytes(b"ls\r\n")
    Path("unix").write_bytes(b"ls\n")
    commands = (["bash", "dos"], ["sh dos"], ["bash", "unix"], ["python", "dos"])
    assert list(map(batch_submit.windows_script_run_by_shell, commands)) == ["dos", "dos", None, None]
