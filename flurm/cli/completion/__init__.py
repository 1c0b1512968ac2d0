"""`flurm completion`: a few lines for each shell, which hand what is typed so far back to this command.

So completion is always that of the FLURM that is installed: `candidates` goes through the commands themselves, and
`names` asks the cluster.
"""

from __future__ import annotations

import os
from pathlib import Path

import click

_SCRIPTS = {
    "bash": """\
_flurm() {
    local word
    COMPREPLY=()
    while IFS= read -r word; do
        COMPREPLY+=("$word")
    done < <("${1/#\\~/$HOME}" completion bash --line="${COMP_LINE:0:COMP_POINT}" 2>/dev/null)
}
complete -o default -F _flurm flurm
""",
    "zsh": """\
#compdef flurm
_flurm() {
    local -a found
    found=(${(f)"$(${~words[1]} completion zsh --line="${words[1,CURRENT-1]} $PREFIX" 2>/dev/null)"})
    if (( $#found )); then _describe -V flurm found; else compset -P '-*='; _files; fi
}
if [[ $funcstack[1] == _flurm ]]; then _flurm; else compdef _flurm flurm; fi
""",
    "fish": """\
function __flurm
    set -l line (commandline --cut-at-cursor --current-process)
    flurm completion fish --line="$line" 2>/dev/null; or __fish_complete_path (commandline --current-token)
end
complete --command flurm --no-files --keep-order --arguments '(__flurm)'
""",
}
_PLACES = {
    "bash": ("XDG_DATA_HOME", ".local/share", "bash-completion/completions/flurm"),
    "zsh": ("XDG_DATA_HOME", ".local/share", "zsh/site-functions/_flurm"),
    "fish": ("XDG_CONFIG_HOME", ".config", "fish/completions/flurm.fish"),
}
"""The variable that names a folder, where that is in a home without it, and the file in it."""


@click.command(name="completion")
@click.argument("shell", type=click.Choice(tuple(_SCRIPTS)))
@click.option("--install", is_flag=True, help="Install the script in your home directory, where new shells load it.")
@click.option("--line", hidden=True)
def command(shell: str, install: bool, line: str | None) -> int:
    """Print or install a tab completion script for your shell.

    The script completes commands, options, job IDs, nodes and partitions.

    \b
    Examples:
      eval "$(flurm completion bash)"
      flurm completion fish --install
    """
    if line is not None:
        return _complete(shell, line)
    if not install:
        click.echo(_SCRIPTS[shell], nl=False)
        return 0
    variable, usual, name = _PLACES[shell]
    file = Path(os.environ.get(variable) or Path.home() / usual) / name
    file.parent.mkdir(parents=True, exist_ok=True)
    from flurm.cli.common import write_whole

    write_whole(file, _SCRIPTS[shell])
    click.echo(f"wrote {file}")
    if shell == "bash":
        click.echo(f"if the bash-completion package is not installed, add to ~/.bashrc: source {file}")
    elif shell == "zsh":
        click.echo(f"add to ~/.zshrc, before compinit: fpath+=({file.parent})")
    return 0


def _complete(shell: str, line: str) -> int:
    """Print what the last word may become; exit status 1 where that is left to the shell, which offers files."""
    from flurm.cli.completion.candidates import candidates

    found = candidates(line)
    for word, about in found.items():
        if shell == "bash":  # for which a word begins anew behind these
            click.echo(word.rpartition("=")[2].rpartition(":")[2])
        elif shell == "zsh":
            click.echo(word.replace(":", "\\:") + (f":{about}" if about else ""))
        else:
            click.echo(f"{word}\t{about}")
    return 0 if found else 1
