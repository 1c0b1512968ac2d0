"""The site's cli_filter.lua, which checks and changes the options of sbatch, salloc and srun.

Start with `script`, which calls its functions. `option_view` presents the options as Slurm does. The commands import
this package only if CliFilterPlugins is set.
"""
