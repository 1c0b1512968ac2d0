"""Write the configuration reference: `python -m flurm.config.reference docs/reference`."""

import argparse
from pathlib import Path

from flurm.config.reference import flurm_toml, slurm_conf


def main() -> None:
    """Write both pages into the directory named on the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    directory = parser.parse_args().directory
    for generator in (flurm_toml, slurm_conf):
        (directory / generator.PAGE).write_text(generator.render(), encoding="utf-8")


if __name__ == "__main__":
    main()
