"""`flurm completion`: tab completion for bash, zsh and fish.

Each shell's script passes the line typed so far back to this command, so completions always match the installed FLURM.
Start with `candidates.py`, which derives them from the commands; `cluster_names.py` queries the controller.

The import rules of `flurm.cli` apply here too.
"""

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
_INSTALL_PATHS = {
    "bash": ("XDG_DATA_HOME", ".local/share", "bash-completion/completions/flurm"),
    "zsh": ("XDG_DATA_HOME", ".local/share", "zsh/site-functions/_flurm"),
    "fish": ("XDG_CONFIG_HOME", ".config", "fish/completions/flurm.fish"),
}
"""For each shell: the XDG variable, its default under the home directory, and the script's path within it."""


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
        return _print_completions(shell, line)
    if not install:
        click.echo(_SCRIPTS[shell], nl=False)
        return 0
    variable, default_dir, name = _INSTALL_PATHS[shell]
    file = Path(os.environ.get(variable) or Path.home() / default_dir) / name
    file.parent.mkdir(parents=True, exist_ok=True)
    from flurm.cli.common import write_public_file

    write_public_file(file, _SCRIPTS[shell])
    click.echo(f"wrote {file}")
    if shell == "bash":
        click.echo(f"if the bash-completion package is not installed, add to ~/.bashrc: source {file}")
    elif shell == "zsh":
        click.echo(f"add to ~/.zshrc, before compinit: fpath+=({file.parent})")
    return 0


def _print_completions(shell: str, line: str) -> int:
    """Print the completions of the last word. Return 1 if there are none, so the shell offers files."""
    from flurm.cli.setup.completion.candidates import complete_line

    completions = complete_line(line)
    for word, description in completions.items():
        if shell == "bash":  # Bash starts a new word after "=" and ":".
            click.echo(word.rpartition("=")[2].rpartition(":")[2])
        elif shell == "zsh":
            click.echo(word.replace(":", "\\:") + (f":{description}" if description else ""))
        else:
            click.echo(f"{word}\t{description}")
    return 0 if completions else 1
