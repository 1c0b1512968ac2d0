"""Generator of the reference page for slurm.conf and the files in its directory."""

import re

from flurm.config.reference.flurm_toml import SECTIONS, describe_type
from flurm.config.reference.markdown import descriptions, render_page, render_table
from flurm.config.slurm_values import CLUSTER_PARSERS, RESTART_SETTINGS
from flurm.config.slurmconf import SLURM_CONF, Grammar, Key, Support
from flurm.config.slurmconf.companions import COMPANIONS
from flurm.config.slurmconf.keys import Since
from flurm.config.slurmconf.parameters import PARAMETERS
from flurm.config.slurmconf.value_types import TEXT
from flurm.config.slurmdbd import REJECTED_KEYS, SLURMDBD_CONF

PAGE = "slurm-conf.md"
_COLUMNS = ("Key", "Type", "Default", "Status", "Restart", "Description")
_STATUS = {Support.SUPPORTED: "supported", Support.DIFFERS: "differs", Support.NO_EFFECT: "no effect"}
_TOML_SECTIONS = {"slurm.conf": "flurm", "NodeName": "nodes", "PartitionName": "partitions"}
_PROGRAM_NAMES = ("flurmd", "nss_slurm")


def _all_keys(grammar: Grammar) -> tuple[Key, ...]:
    """Return all keys of a Slurm configuration file, including those on record lines, once per name."""
    keys = [*grammar.keys, *(key for record in grammar.records.values() for key in record.keys)]
    return tuple({key.name: key for key in keys}.values())


TABLES = {
    SLURM_CONF.file: SLURM_CONF.keys,
    **{name: record.keys for name, record in SLURM_CONF.records.items() if name != "PowerAction"},
    **{grammar.file: _all_keys(grammar) for grammar in COMPANIONS},
}


def render() -> str:
    """Return the reference page for slurm.conf and the other files in its directory, as Markdown."""
    tables = {
        name.replace(".", "_"): render_table(
            _COLUMNS, (_key_row(name, key) for key in sorted(keys, key=lambda row: row.name.lower()))
        )
        for name, keys in TABLES.items()
    }
    return render_page(PAGE, tables | {"options": _render_options_table(), "slurmdbd_conf": _render_slurmdbd_table()})


def summarize(table: str, key: Key) -> str:
    """Return the description of a Slurm configuration key for the reference page, or "" without one.

    The fallback is the first sentence about the flurm.toml key with the same setting. `table` is the key's file or
    record type, such as "slurm.conf" or "NodeName".
    """
    if description := descriptions(table).get(key.name):
        return description.text
    if key.state is Support.SUPPORTED and (section := _TOML_SECTIONS.get(table)):
        names = {row.target: row.name for row in SECTIONS[section].keys}
        if shared := descriptions(section).get(names.get(key.setting, key.setting)):
            return re.split(r"(?<=\.) ", shared.text)[0]
    return ""


def _key_row(table: str, key: Key) -> list[str]:
    """Return the cells of a key's row on the slurm.conf reference page.

    `table` is the key's file or record type, such as "slurm.conf" or "NodeName".
    """
    return [
        f"`{key.name}`",
        _describe_key_type(table, key),
        _default_cell(key) if table == SLURM_CONF.file else "",
        _STATUS[key.state],
        _restart_cell(key.setting),
        " ".join(filter(None, (summarize(table, key), _format_note(key.note), _release_note(key)))),
    ]


def _describe_key_type(table: str, key: Key) -> str:
    """Return the text of a key's Type column on the slurm.conf reference page.

    Some keys are read as strings and then validated by the parser of the flurm.toml key, whose type is shown instead.
    """
    # Node keys are left out: in slurm.conf they can be host lists, and Gres cannot be a table.
    if key.kind is TEXT and table in (SLURM_CONF.file, "PartitionName"):
        for row in SECTIONS[_TOML_SECTIONS[table]].keys:
            if row.target == key.setting:
                return describe_type(row.parse)
    return key.kind.name


def _render_slurmdbd_table() -> str:
    """Return the Markdown table of the keys of slurmdbd.conf."""
    rows = (
        [f"`{key.name}`", "rejected" if key.name in REJECTED_KEYS else _STATUS[key.state]]
        for key in sorted(SLURMDBD_CONF.keys, key=lambda key: key.name.lower())
    )
    return render_table(("Key", "Status"), rows)


def _render_options_table() -> str:
    """Return the Markdown table of the options within slurm.conf keys such as SchedulerParameters."""
    rows = (
        [
            option.key,
            f"`{option.name}`",
            option.kind.name or ("flag" if option.state is Support.SUPPORTED else ""),
            _STATUS[option.state],
            _restart_cell(option.setting),
            _format_note(option.note),
        ]
        for option in sorted(PARAMETERS, key=lambda option: (option.key, option.name.lower()))
    )
    return render_table(("Key", "Option", "Type", "Status", "Restart", "Notes"), rows)


def _format_note(note: str) -> str:
    """Turn a note of `flurm check-config` into a sentence, and the paths of manual pages into links."""
    if not note:
        return ""
    text = note if note.startswith(_PROGRAM_NAMES) else note[0].upper() + note[1:]
    return (
        re.sub(r"docs/([\w-]+/([\w-]+)\.md)", lambda path: f"[{path[2].replace('-', ' ')}](../{path[1]})", text) + "."
    )


def _restart_cell(setting: str) -> str:
    """Return "yes" if changing the setting needs a restart, or else an empty string."""
    return "yes" if setting in RESTART_SETTINGS else ""


def _release_note(key: Key) -> str:
    """Return a sentence naming the tested Slurm releases that lack a configuration key, or ""."""
    if key.since:
        return "Not in Slurm 22.05." if key.since <= "24.11" else "Not in Slurm 22.05 or 24.11."
    return "Not in Slurm 24.11 or 26.05." if key.until else ""


def _default_cell(key: Key) -> str:
    """Format a slurm.conf key's default for the reference page, falling back to flurm.toml's default."""
    value = (
        getattr(SECTIONS["flurm"].defaults, key.setting)
        if key.default is None and key.setting in CLUSTER_PARSERS
        else None
    )
    return _format_default(key.default if value is None else key.kind.to_text(value))


def _format_default(default: object) -> str:
    """Format a slurm.conf default as Markdown, with both values if it changed in a Slurm release."""
    if isinstance(default, Since):
        return f"{_format_default(default.before)}; since {default.release}: {_format_default(default.after) or 'none'}"
    return "" if default in (None, "") else f"`{default}`"
