"""The tables of docs/slurm-conf.md, made from those here: `python -m flurm.config.slurmconf.docs FILE`."""

import sys
from collections.abc import Iterable
from itertools import groupby
from pathlib import Path

from flurm.config.reading import CLUSTER, RESTART_SETTINGS
from flurm.config.records import Config
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.companions import COMPANIONS
from flurm.config.slurmconf.keys import Key, Since, State
from flurm.config.slurmconf.kinds import POWER_ACTION
from flurm.config.slurmconf.parameters import PARAMETERS

BEGIN, END = "<!-- made by flurm.config.slurmconf.docs: begin -->", "<!-- end -->"

_TITLES = {
    State.ACTS: "acts on it",
    State.DIFFERS: "takes it, does not act on it",
    State.ACCEPTED: "takes it, it has no meaning here",
}


def tables() -> str:
    """Return the tables as Markdown."""
    parts = ["## Keys of slurm.conf\n", *_table(SLURM_CONF.keys)]
    parts += ["## Words in the value of a key\n", *_words()]
    for record in SLURM_CONF.records.values():
        parts += [f"## Keys of {record.name} lines\n", *_table(record.keys)]
    for grammar in COMPANIONS:
        every = [*grammar.keys, *(key for record in grammar.records.values() for key in record.keys)]
        parts += [f"## Keys of {grammar.file}\n", *_table(tuple({key.name: key for key in every}.values()))]
    return "\n".join(parts)


def replaced(text: str) -> str:
    """Return the page with its tables made anew."""
    before, _, rest = text.partition(BEGIN)
    _, _, after = rest.partition(END)
    return f"{before}{BEGIN}\n\n{tables()}\n{END}{after}"


def _table(keys: Iterable[Key]) -> list[str]:
    rows = ["| key | value | default | releases | FLURM |", "|---|---|---|---|---|"]
    order = list(_TITLES)
    ordered = sorted(keys, key=lambda each: (order.index(each.state), each.note, each.name))
    for _, group in groupby(ordered, lambda each: (each.state, each.note)):
        for key in sorted(group, key=lambda each: each.name.lower()):
            what = _TITLES[key.state] + (f": {key.note}" if key.note else "")
            what = "refuses it" if key.kind is POWER_ACTION else what
            what += _restart(key.sets)
            rows.append(f"| {key.name} | {key.kind.name} | {_default(key)} | {_releases(key)} | {what} |")
    return [*rows, ""]


def _words() -> list[str]:
    rows = ["Any other word is taken, and not acted on.\n", "| key | word | value | FLURM |", "|---|---|---|---|"]
    for each in PARAMETERS:
        what = _TITLES[each.state] + (f": {each.note}" if each.note else "")
        what += _restart(each.sets)
        rows.append(f"| {each.key} | {each.name} | {each.kind.name} | {what} |")
    return [*rows, ""]


def _restart(setting: str) -> str:
    return "; a change takes a restart" if setting in RESTART_SETTINGS else ""


def _releases(key: Key) -> str:
    """Of those beside which FLURM is tested."""
    if key.since:
        return "not in 22.05" if key.since <= "24.11" else "not in 22.05, 24.11"
    return "not in 24.11, 26.05" if key.until else ""


def _default(key: Key) -> str:
    """What holds without the key, as a file would say it."""
    value = getattr(Config(), key.sets) if key.default is None and key.sets in CLUSTER else None
    return _text(key.default if value is None else key.kind.text(value))


def _text(default: object) -> str:
    if isinstance(default, Since):
        return f"{_text(default.before)}, from {default.release} on {_text(default.after) or 'none'}"
    return "" if default in (None, "") else f"`{default}`"


if __name__ == "__main__":
    page = Path(sys.argv[1])
    page.write_text(replaced(page.read_text()))
