"""A node's cards, by its lines of gres.conf, what is detected, and its Gres.

Lines count first. GPUs are detected where AutoDetect says so, and where no line names the file of one. Shards and MPS
are spread over the GPUs where no line says of which they are. Whatever else is declared is taken for granted;
GPUs only with AutoDetect=off, or where no slurm.conf declares them.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from flurm.config.errors import ConfigError
from flurm.config.slurmconf import read
from flurm.config.slurmconf.companions import GRES_CONF
from flurm.config.slurmconf.parser import Parsed, Setting
from flurm.core.jobs.targets import describe, parse_tasks
from flurm.core.records.gres import GPU, MPS, PARTS, SHARD, Devices, count_in, declared
from flurm.node.cards.card import VARIABLES, Card
from flurm.node.cards.detect import WAYS, Machine, detected
from protocol.hostlist import HostlistError, expand

__all__ = ["cards_of", "faults_in", "gres_text", "lines_for", "listed"]

Line = dict[str, Setting]
_FLAGS = {*VARIABLES, "no_gpu_env", "countonly", "explicit"}
_SHARING = {MPS: {"one_sharing"}, SHARD: {"all_sharing"}}
"""As they are shared anyway."""


def cards_of(
    node: str, gres: str | None, conf_dir: str, machine: Machine, *, detects: bool = True, as_slurmd: bool = False
) -> tuple[Card, ...]:
    """In the order in which they are numbered. `detects`: also for a node that declares nothing. `as_slurmd`: GPUs
    that are declared and not found are missing, though gres.conf says nothing. Raises ConfigError."""
    lines, wanted = _lines(Path(conf_dir, GRES_CONF.file), node), declared(gres)
    named = [card for line in lines if "Name" in line for card in _cards(line)]
    for (_, files), times in Counter((each.name, each.files) for each in named if each.files).items():
        if times > 1:
            raise ConfigError(
                "this device file is listed twice", file=f"{conf_dir}/{GRES_CONF.file}", key="File", value=files[0]
            )
    gpus = sorted((each for each in named if each.name == GPU and each.files), key=_by_file)
    way = _way(lines)
    if way or (not gpus and (any(each.name == GPU for each in wanted) if gres else detects)):
        gpus = _with_detected(gpus, [_typed(each, wanted) for each in detected(machine, way or "full")])
    cards = [*gpus, *(each for each in named if each.name not in PARTS and (each.name != GPU or not gpus))]
    for name in PARTS:
        amounts = [Card(name, count=each.count) for each in wanted if each.name == name]
        cards += _parts([each for each in named if each.name == name] or amounts, gpus)
    must_be_found = as_slurmd if way is None else way != "off"
    known = {*(each.name for each in cards), *([GPU] if must_be_found else [])}
    return (*cards, *(Card(each.name, each.type, count=each.count) for each in wanted if each.name not in known))


def faults_in(parsed: Parsed, nodes: Collection[str] | None = None) -> Iterator[ConfigError]:
    """The values in a gres.conf with which the daemons that they are for do not start: of these nodes, or of any."""
    for line in (parsed.last(), *_records(parsed)):
        try:
            if "NodeName" in line and nodes is not None and not any(e in nodes for e in listed(line["NodeName"])):
                continue
            _way([line])
            if "Name" in line:
                _cards(line)
        except ConfigError as fault:
            yield fault


def gres_text(cards: Sequence[Card]) -> str:
    """The Gres of a node that has these."""
    counts = Counter(f"{each.name}:{each.type}".rstrip(":") for each in cards)
    return ",".join(f"{label}:{count}" for label, count in counts.items())


def lines_for(node: str, cards: Sequence[Card]) -> Iterator[str]:
    """Its lines of gres.conf."""
    if any(each.uuid for each in cards) or list(cards) != sorted(cards, key=_by_file):
        yield f"NodeName={node} AutoDetect=full"
        return
    for each in cards:
        values = {
            "Type": each.type, "File" if len(each.files) == 1 else "MultipleFiles": ",".join(each.files),
            "Cores": describe(each.cores), "Links": each.links, "Flags": ",".join(each.flags),
        }  # fmt: skip
        yield " ".join([f"NodeName={node} Name={each.name}", *(f"{key}={v}" for key, v in values.items() if v)])


def _by_file(card: Card) -> str:
    return re.sub(r"[0-9]+", lambda number: number[0].zfill(9), ",".join(card.files))


def _lines(path: Path, node: str) -> list[Line]:
    """Those that hold for the node."""
    if not path.exists():
        return []
    parsed = read(str(path), GRES_CONF).checked()
    lines = _records(parsed)
    return [parsed.last(), *(each for each in lines if "NodeName" not in each or node in listed(each["NodeName"]))]


def _records(parsed: Parsed) -> list[Line]:
    return [{kind: each.name, **each.settings} for kind, records in parsed.records.items() for each in records]


def listed(setting: Setting) -> list[str]:
    """The names in a value. Raises ConfigError."""
    try:
        return expand(setting.value)
    except HostlistError as error:
        raise setting.wrong("expected names, with ranges as in [0-3]") from error


def _way(lines: list[Line]) -> str | None:
    said = next((each["AutoDetect"] for each in reversed(lines) if "AutoDetect" in each), None)
    if said is not None and said.value.lower() not in WAYS:
        raise said.wrong(f"expected one of {', '.join(WAYS)}")
    return None if said is None else said.value.lower()


def _cards(line: Line) -> list[Card]:
    card = _card(line)
    files: list[tuple[str, ...]] = [(each,) for each in listed(line["File"])] if "File" in line else []
    files += [tuple(listed(line["MultipleFiles"]))] if "MultipleFiles" in line else []
    if files and "Count" in line and card.name not in PARTS and card.count != len(files):
        raise line["Count"].wrong(f"expected {len(files)}, the number of device files")
    return [replace(card, files=each, count=max(1, card.count // len(files))) for each in files] or [card]


def _card(line: Line) -> Card:
    text = {key: each.value for key, each in line.items()}
    count, cores = count_in(text.get("Count", "1")), 0
    if count is None:
        raise line["Count"].wrong("expected a number, with K, M, G, T or P")
    if (near := line.get("Cores") or line.get("CPUs")) and not (
        cores := parse_tasks(near.value.strip("[]"), 1 << 16) or 0
    ):
        raise near.wrong("expected core indexes such as 0-3,8")
    if not re.fullmatch(r"(-?[0-9]{1,4}(,|$))*", text.get("Links", "")):
        raise line["Links"].wrong("expected a link count for each device, with -1 for the device itself")
    flags = tuple(filter(None, text.get("Flags", "").lower().split(",")))
    if not _FLAGS.issuperset({*flags} - _SHARING.get(text["Name"], set())):
        raise line["Flags"].wrong(f"expected one or more of {', '.join(sorted(_FLAGS))}")
    return Card(text["Name"], text.get("Type", ""), (), count, cores, text.get("Links", ""), flags)


def _typed(card: Card, wanted: Devices) -> Card:
    """A part of its model's name will do for a type."""
    fitting = (each.type for each in wanted if each.name == GPU and each.type and each.type.lower() in card.type)
    return replace(card, type=max(fitting, key=len, default=card.type))


def _with_detected(named: list[Card], found: list[Card]) -> list[Card]:
    """What a line says of a card that is found goes before what is found."""
    left, cards = list(named), []
    for card in found:
        if said := next((each for each in left if {*each.files} <= {*card.files}), None):
            left.remove(said)
            card = replace(card, **{k: v for k in ("type", "cores", "links", "flags") if (v := getattr(said, k))})
        cards.append(card)
    return [*cards, *left]


def _parts(lines: list[Card], gpus: list[Card]) -> list[Card]:
    """One for each GPU, also for one that is not shared."""
    each, rest = divmod(sum(line.count for line in lines if not line.files), len(gpus) or 1)
    own = [sum(line.count for line in lines if line.files and {*line.files} <= {*gpu.files}) for gpu in gpus]
    return [replace(gpu, name=lines[0].name, count=own[n] + each + (n < rest)) for n, gpu in enumerate(gpus) if lines]
