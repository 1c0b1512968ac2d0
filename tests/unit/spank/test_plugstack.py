"""Parsing of plugstack.conf, and the SPANK job control variables that are passed to prologs."""

import pytest

from flurm.config import Config, ConfigError
from flurm.config.plugstack import read_plugstack
from protocol.spank import sanitize_control_env


def parse_plugstack(tmp_path, text, name="plugstack.conf", **settings):
    (tmp_path / name).write_bytes(text.encode())
    return read_plugstack(Config(slurm_conf=str(tmp_path / "slurm.conf"), **settings))


def test_plugins_are_ordered_by_line_and_included_file(tmp_path):
    (tmp_path / "d").mkdir()
    for name in "ba":
        (tmp_path / "d" / f"{name}.conf").write_text(f"optional /{name}.so\n")
    stack = parse_plugstack(
        tmp_path, "\ufeffrequired /x.so k=v  w # no\r\n\n# none\ninclude d/*.conf\ninclude /nowhere/*\n"
    )
    assert [(plugin["path"], plugin["required"], plugin["arguments"]) for plugin in stack.plugins] == [
        ("/x.so", True, ["k=v", "w"]), ("/a.so", False, []), ("/b.so", False, []),
    ]  # fmt: skip
    assert not stack.warnings


@pytest.mark.keys("PlugStackConfig", "PluginDir")
def test_plugstackconfig_and_plugindir_set_locations(tmp_path):
    (tmp_path / "x.so").touch()
    text = "required x.so\nrequired nowhere/y.so\n"
    stack = parse_plugstack(
        tmp_path, text, "other.conf", plug_stack_config="other.conf", plugin_dir=f"/none:{tmp_path}"
    )
    assert [plugin["path"] for plugin in stack.plugins] == [f"{tmp_path}/x.so", "/none/nowhere/y.so"]


def test_invalid_line_is_reported_and_skipped(tmp_path):
    stack = parse_plugstack(tmp_path, "requires /a.so\nrequired\nrequired /b.so\n")
    assert [plugin["path"] for plugin in stack.plugins] == ["/b.so"]
    assert stack.warnings == [
        'spank: Invalid option "requires". Must be required, optional or include',
        *(f"spank: {tmp_path}/plugstack.conf:{line}: Invalid line. Ignoring." for line in (1, 2)),
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [("include plugstack.conf\n", "includes itself"), ("r\0e\0", "UTF-8"), ("include .\n", "cannot read")],
)
def test_unreadable_or_recursive_file_is_rejected(tmp_path, text, message):
    with pytest.raises(ConfigError, match=message):
        parse_plugstack(tmp_path, text)


def test_cluster_without_config_file_has_no_plugins():
    assert read_plugstack(Config()) == ([], [])


def test_user_can_set_only_spank_prefixed_prolog_variables():
    sent = ["PATH=/tmp", "SPANK_A=1", None, "no sign", "B\0=2", "C D=3", "LONG=" + "x" * 200_000, "E=5\0rest"]
    assert sanitize_control_env(sent) == {"SPANK_PATH": "/tmp", "SPANK_A": "1", "SPANK_E": "5"}
