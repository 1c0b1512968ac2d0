"""Generator of the reference page for slurm.conf and the files in its directory."""

import re

from flurm.config.reading import CLUSTER, RESTART_SETTINGS
from flurm.config.reference.flurm_toml import SECTIONS, describe_type
from flurm.config.reference.markdown import descriptions, render_page, render_table
from flurm.config.slurmconf import SLURM_CONF, Grammar, Key, State
from flurm.config.slurmconf.companions import COMPANIONS
from flurm.config.slurmconf.keys import Since
from flurm.config.slurmconf.kinds import POWER_ACTION, TEXT
from flurm.config.slurmconf.parameters import PARAMETERS

PAGE = "slurm-conf.md"
_COLUMNS = ("Key", "Type", "Default", "Status", "Restart", "Description")
_STATUS = {State.ACTS: "supported", State.DIFFERS: "differs", State.ACCEPTED: "no effect"}
_TOML_SECTIONS = {"slurm.conf": "flurm", "NodeName": "nodes", "PartitionName": "partitions"}
_PROGRAM_NAMES = ("flurmd", "nss_slurm")


def _all_keys(grammar: Grammar) -> tuple[Key, ...]:
    keys = [*grammar.keys, *(key for record in grammar.records.values() for key in record.keys)]
    return tuple({key.name: key for key in keys}.values())


TABLES = {
    SLURM_CONF.file: SLURM_CONF.keys,
    **{name: record.keys for name, record in SLURM_CONF.records.items()},
    **{grammar.file: _all_keys(grammar) for grammar in COMPANIONS},
}


def render() -> str:
    """Return the page as Markdown."""
    tables = {
        name.replace(".", "_"): render_table(
            _COLUMNS, (_row(name, key) for key in sorted(keys, key=lambda each: each.name.lower()))
        )
        for name, keys in TABLES.items()
    }
    return render_page(PAGE, tables | {"options": _options()})


def summarize(table: str, key: Key) -> str:
    """Return the description of a key, or else the first sentence about the flurm.toml key with the same setting."""
    if own := descriptions(table).get(key.name):
        return own.text
    if key.state is State.ACTS and (section := _TOML_SECTIONS.get(table)):
        names = {each.target: each.name for each in SECTIONS[section].keys}
        if shared := descriptions(section).get(names.get(key.sets, key.sets)):
            return re.split(r"(?<=\.) ", shared.text)[0]
    return ""


def _row(table: str, key: Key) -> list[str]:
    return [
        f"`{key.name}`",
        _type(table, key),
        _default(key) if table == SLURM_CONF.file else "",
        "rejected" if key.kind is POWER_ACTION else _STATUS[key.state],
        _restart(key.sets),
        " ".join(filter(None, (summarize(table, key), _sentence(key.note), _releases(key)))),
    ]


def _type(table: str, key: Key) -> str:
    """Return the type of a key. Some are read as strings and then validated by the parser of the flurm.toml key."""
    # Node keys are left out: in slurm.conf they can be host lists, and Gres cannot be a table.
    if key.kind is TEXT and table in (SLURM_CONF.file, "PartitionName"):
        for each in SECTIONS[_TOML_SECTIONS[table]].keys:
            if each.target == key.sets:
                return describe_type(each.parse)
    return key.kind.name


def _options() -> str:
    rows = (
        [
            each.key,
            f"`{each.name}`",
            each.kind.name or ("flag" if each.state is State.ACTS else ""),
            _STATUS[each.state],
            _restart(each.sets),
            _sentence(each.note),
        ]
        for each in sorted(PARAMETERS, key=lambda each: (each.key, each.name.lower()))
    )
    return render_table(("Key", "Option", "Type", "Status", "Restart", "Notes"), rows)


def _sentence(note: str) -> str:
    """Turn a note of `flurm check-config` into a sentence, and the paths of manual pages into links."""
    if not note:
        return ""
    text = note if note.startswith(_PROGRAM_NAMES) else note[0].upper() + note[1:]
    return (
        re.sub(r"docs/([\w-]+/([\w-]+)\.md)", lambda path: f"[{path[2].replace('-', ' ')}](../{path[1]})", text) + "."
    )


def _restart(setting: str) -> str:
    return "yes" if setting in RESTART_SETTINGS else ""


def _releases(key: Key) -> str:
    """Name the tested Slurm releases that do not know the key."""
    if key.since:
        return "Not in Slurm 22.05." if key.since <= "24.11" else "Not in Slurm 22.05 or 24.11."
    return "Not in Slurm 24.11 or 26.05." if key.until else ""


def _default(key: Key) -> str:
    value = getattr(SECTIONS["flurm"].defaults, key.sets) if key.default is None and key.sets in CLUSTER else None
    return _format_default(key.default if value is None else key.kind.text(value))


def _format_default(default: object) -> str:
    if isinstance(default, Since):
        return f"{_format_default(default.before)}; since {default.release}: {_format_default(default.after) or 'none'}"
    return "" if default in (None, "") else f"`{default}`"
