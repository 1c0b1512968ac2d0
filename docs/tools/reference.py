"""Regenerate the pages in docs/reference/ from the code. Run it with `make reference`."""

from pathlib import Path

from docs.tools import cli_page, metrics_page, python_api_page, rest_endpoints_page, rpcs_page
from flurm.config.reference import flurm_toml, slurm_conf

DIRECTORY = Path(__file__).parents[1] / "reference"
GENERATORS = (cli_page, python_api_page, rest_endpoints_page, flurm_toml, slurm_conf, metrics_page, rpcs_page)
"""Modules that each have a file name, `PAGE`, and a function `render` that returns its Markdown."""


def main() -> None:
    """Write every reference page."""
    for generator in GENERATORS:
        (DIRECTORY / generator.PAGE).write_text(generator.render(), encoding="utf-8")


if __name__ == "__main__":
    main()
