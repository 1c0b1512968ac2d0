"""The `flurm` program exits with the status of its subcommand."""

from flurm.cli.main import main


def test_failed_check_exits_with_1(tmp_path, capsys):
    (tmp_path / "raft").mkdir()
    (tmp_path / "raft" / "hard_state").write_bytes(b"nonsense")
    assert main(["storage", "check", str(tmp_path)]) == 1
    assert "damaged" in capsys.readouterr().out


def test_help_exits_with_0_and_usage_error_with_2(capsys):
    assert main(["storage", "--help"]) == 0
    assert main(["storage", "chek"]) == 2


def test_error_names_log_directory_that_cannot_be_created(tmp_path, capsys):
    (tmp_path / "log").touch()
    directories = "".join(f'{name} = "{tmp_path}/{name[:-4]}"\n' for name in ("state_dir", "log_dir", "spool_dir"))
    (tmp_path / "flurm.toml").write_text(f"[flurm]\n{directories}")
    assert main(["start", "--config", str(tmp_path / "flurm.toml")]) == 1
    assert f"cannot log to {tmp_path}/log/flurm.log" in capsys.readouterr().err
