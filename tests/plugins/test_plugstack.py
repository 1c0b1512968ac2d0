"""plugstack.conf, and what travels with a job for its prologs."""

import pytest

from flurm.config import Config, ConfigError
from flurm.config.plugstack import read_plugstack
from protocol.spank import control_variables


def read(tmp_path, text, name="plugstack.conf", **settings):
    (tmp_path / name).write_bytes(text.encode())
    return read_plugstack(Config(slurm_conf=str(tmp_path / "slurm.conf"), **settings))


def test_plugins_come_in_the_order_of_their_lines_and_of_included_files(tmp_path):
    (tmp_path / "d").mkdir()
    for name in "ba":
        (tmp_path / "d" / f"{name}.conf").write_text(f"optional /{name}.so\n")
    found = read(tmp_path, "\ufeffrequired /x.so k=v  w # no\r\n\n# none\ninclude d/*.conf\ninclude /nowhere/*\n")
    assert [(each["path"], each["required"], each["arguments"]) for each in found.plugins] == [
        ("/x.so", True, ["k=v", "w"]), ("/a.so", False, []), ("/b.so", False, []),
    ]  # fmt: skip
    assert not found.complaints


@pytest.mark.keys("PlugStackConfig", "PluginDir")
def test_the_file_and_its_plugins_are_where_slurm_conf_says(tmp_path):
    (tmp_path / "x.so").touch()
    text = "required x.so\nrequired nowhere/y.so\n"
    found = read(tmp_path, text, "other.conf", plug_stack_config="other.conf", plugin_dir=f"/none:{tmp_path}")
    assert [each["path"] for each in found.plugins] == [f"{tmp_path}/x.so", "/none/nowhere/y.so"]


def test_a_line_that_means_nothing_is_named_and_costs_no_other(tmp_path):
    found = read(tmp_path, "requires /a.so\nrequired\nrequired /b.so\n")
    assert [each["path"] for each in found.plugins] == ["/b.so"]
    assert found.complaints == [
        'spank: Invalid option "requires". Must be required, optional or include',
        *(f"spank: {tmp_path}/plugstack.conf:{line}: Invalid line. Ignoring." for line in (1, 2)),
    ]


@pytest.mark.parametrize(
    ("text", "words"),
    [("include plugstack.conf\n", "includes itself"), ("r\0e\0", "UTF-8"), ("include .\n", "cannot read")],
)
def test_what_cannot_be_read_is_refused(tmp_path, text, words):
    with pytest.raises(ConfigError, match=words):
        read(tmp_path, text)


def test_a_cluster_without_a_file_of_its_own_has_no_plugins():
    assert read_plugstack(Config()) == ([], [])


def test_a_user_sets_no_variable_of_roots_programs_but_those_with_the_prefix():
    sent = ["PATH=/tmp", "SPANK_A=1", None, "no sign", "B\0=2", "C D=3", "LONG=" + "x" * 200_000, "E=5\0rest"]
    assert control_variables(sent) == {"SPANK_PATH": "/tmp", "SPANK_A": "1", "SPANK_E": "5"}
