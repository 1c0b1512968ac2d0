"""Tests of how each release's `scontrol show config` prints cgroup.conf."""

from flurm.config.show_cgroup import format_cgroup_settings, read_cgroup_settings


def test_values_are_formatted_per_release(tmp_path):
    (tmp_path / "cgroup.conf").write_text(
        "constraincores=YES\nAllowedRAMSpace=98.5\nMinRAMSpace=40\nCgroupPlugin=cgroup/v1\n"
    )
    settings = read_cgroup_settings(str(tmp_path / "slurm.conf"), [])
    old, new = dict(format_cgroup_settings(settings, "22.05")), dict(format_cgroup_settings(settings, "24.11"))
    assert (old["ConstrainCores"], old["AllowedRAMSpace"], old["MinRAMSpace"]) == ("yes", "98.5%", "40 MB")
    assert (new["CgroupPlugin"], new["MinRAMSpace"], new["SystemdTimeout"]) == ("cgroup/v1", "40MB", "1000 ms")
    assert "ConstrainKmemSpace" not in new


def test_without_a_file_slurms_defaults_are_shown(tmp_path):
    assert read_cgroup_settings(str(tmp_path / "slurm.conf"), []) == {}
    assert dict(format_cgroup_settings({}, "24.11"))["CgroupPlugin"] == "autodetect"


def test_unknown_key_only_warns(tmp_path):
    (tmp_path / "cgroup.conf").write_text("ConstrainKores=yes\nConstrainDevices=yes\n")
    warnings: list[str] = []
    assert read_cgroup_settings(str(tmp_path / "slurm.conf"), warnings) == {"ConstrainDevices": "yes"}
    assert "ConstrainKores" in warnings[0]


def test_deprecated_and_26_05_keys_are_accepted(tmp_path):
    lines = "AllowedDevicesFile=/a", "EnableExtraControllers=io,pids", "CgroupSlice=hpc.slice", "CgroupJobIdPaths=yes"
    (tmp_path / "cgroup.conf").write_text("\n".join(lines))
    assert (len(read_cgroup_settings(str(tmp_path / "slurm.conf"), warnings := [])), warnings) == (4, [])
