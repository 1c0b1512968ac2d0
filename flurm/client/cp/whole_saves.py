"""How the verdict on a run's last save (`flurm.trees.instants.verdict`) applies to those who read the job's files.

The guarantee is that whatever runs next gets the newest whole save that a reachable machine has, and is told how old
that is unless it is the last one. If there is none, it is told which files are cut.

    the cut save                            a job that reads gets                  a person gets
    is numbered, with the one before it     the directory without it               the directory
    has replaced what a copy still has      that copy, which is one instant        the directory with those files
    has replaced nothing                    the directory without it               the directory
    has replaced what no copy has           the directory                          the directory

A person thus keeps the log of the crash. Everybody gets a notice that names the cut files.
"""

import dataclasses
import errno
from collections.abc import Iterator

from flurm.client.cp.job_source import JobSource
from flurm.client.cp.places import FoundCopy, Located, Place, locate_latest, open_copy
from flurm.client.output.copy_source import describe_age
from flurm.trees.calls import CopyError
from flurm.trees.instants.checkpoints import Checkpoints, pattern_of
from flurm.trees.listing import DIRECTORY, Entry, Verdict, is_within
from flurm.trees.source import Selection
from flurm.trees.stored import StoredTree
from flurm.util.terminal_text import sanitize_text

MAX_NAMED = 5


def locate(place: Place, selection: Selection) -> Located:
    """Choose the source of a job's files for a person. Raises CommandError or CopyError."""
    return replace_cut_files(locate_latest(place, selection))


def choose_instant(located: Located, selection: Selection) -> Located:
    """Return the newest whole state of a job's files, for a job that is to read them. Raises CopyError."""
    verdict, copy = located.found.verdict, located.copy
    if located.found.is_in_use:  # A job counts as cancelled or timed out while its programs still save.
        raise CopyError(errno.EAGAIN, f"it has not stopped on {located.place.node} yet")
    if copy and copy.head.verdict is None:  # Its run had not ended, or release 0.5.0 has not said what was cut.
        instant = located if copy.head.remains is None else open_copy(located.place, copy.without_remains(), selection)
        return _drop_unfinished(instant._replace(notice=located.notice), selection)
    if not verdict.cut:
        return located
    if not verdict.has_predecessor and (earlier := _find_earlier_version(located, verdict)):
        notice = f"{describe_cut(verdict)}, so these are the files of {_describe(earlier)}"
        return _drop_unfinished(open_copy(located.place, earlier, selection, notice), selection)
    if verdict.is_new:
        return _drop(located, selection, verdict)
    return _add_notice(located, describe_irreplaceable(verdict))


def replace_cut_files(located: Located) -> Located:
    """Return a job's latest files for a person, with the earlier version of each that is cut. Raises CopyError."""
    if not (verdict := located.found.verdict).cut:
        return located
    replaced: dict[str, tuple[StoredTree, Entry]] = {}
    if earlier := None if verdict.has_predecessor else _find_earlier_version(located, verdict):
        stored = StoredTree(earlier.call, earlier.head.pages)
        replaced = {
            each.path: (stored, each) for each in stored.entries() if each.has_content and _is_cut(each, verdict)
        }
    if not (earlier and replaced):
        return name_cut_files(located)
    notice = f"{describe_cut(verdict)}, so that comes from {_describe(earlier)}"
    notice += f"; `flurm cp --node {located.place.node}` gives it as it is"
    return _add_notice(located._replace(source=dataclasses.replace(located.source, replaced=replaced)), notice)


def name_cut_files(located: Located) -> Located:
    """Return a job's latest files as they are, with a notice of those that are cut."""
    verdict = located.found.verdict
    return _add_notice(located, f"{describe_cut(verdict)}, which may be incomplete") if verdict.cut else located


def describe_cut(verdict: Verdict) -> str:
    """Name the cut files, in a clause."""
    more = f" and {len(verdict.cut) - MAX_NAMED} more" if verdict.cut[MAX_NAMED:] else ""
    return sanitize_text(f"the last run ended while it was saving {', '.join(verdict.cut[:MAX_NAMED])}{more}")


def describe_irreplaceable(verdict: Verdict) -> str:
    """Return the notice for cut files that have to stay."""
    return f"{describe_cut(verdict)}, which may be incomplete; no copy with an earlier version can be reached"


def describe_dropped(verdict: Verdict) -> str:
    """Return the notice for a directory without its cut save."""
    age = f", which began {describe_age(verdict.since_ns / 1e9)}"
    return f"{describe_cut(verdict)}, so these are the files from before that save{age}"


def judge_listing(stored: StoredTree) -> Verdict:
    """Return the verdict on an instant of a running job, which may lie between two files of a checkpoint."""
    checkpoints = Checkpoints()
    for entry in stored.entries():
        checkpoints.add(entry)
    return checkpoints.judge_instant()


def _drop_unfinished(instant: Located, selection: Selection) -> Located:
    assert instant.copy is not None
    verdict = judge_listing(StoredTree(instant.copy.call, instant.copy.head.pages))
    return _drop(instant, selection, verdict) if verdict.cut else instant


def _drop(located: Located, selection: Selection, verdict: Verdict) -> Located:
    source: JobSource = dataclasses.replace(located.source, dropped=verdict.cut)
    return _add_notice(located._replace(source=source, found=source.find(selection)), describe_dropped(verdict))


def _add_notice(located: Located, text: str) -> Located:
    return located._replace(notice="; ".join(filter(None, [located.notice, text])))


def _describe(copy: FoundCopy) -> str:
    return f"the copy on {copy.holder}, made {describe_age(copy.head.made_s)}"


def _find_earlier_version(located: Located, verdict: Verdict) -> FoundCopy | None:
    """Return the newest generation from before a cut save, if it has what that save has replaced."""
    patterns = {*map(pattern_of, verdict.cut)}
    for generation in _list_generations(located):
        has_version = has_cut_save = False
        try:
            for entry in StoredTree(generation.call, generation.head.pages).entries():
                has_version |= pattern_of(entry.path) in patterns and (entry.size > 0 or entry.kind == DIRECTORY)
                # An instant may have been taken between the last write and the run's end.
                has_cut_save |= entry.has_content and _is_cut(entry, verdict) and entry.mtime_ns >= verdict.since_ns > 0
        except CopyError:  # It is damaged, or has just been replaced.
            continue
        if not has_cut_save:
            return generation if has_version else None
    return None


def _is_cut(entry: Entry, verdict: Verdict) -> bool:
    return any(is_within(entry.path, path) for path in verdict.cut)


def _list_generations(located: Located) -> Iterator[FoundCopy]:
    """Yield the instants of all copies, the newest first, each as if it were the only one of its copy."""
    for copy in located.place.find_copies():
        yield from [copy.without_remains()] if copy.head.pages else []
        yield from filter(None, [copy.find_previous()])
