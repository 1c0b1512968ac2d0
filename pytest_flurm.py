"""The pytest entry point that loads FLURM's fixture plugin.

This module is outside `flurm`, because in a checkout pytest would otherwise rewrite the assertions of that whole
package.
"""

pytest_plugins = ["flurm.testing.plugin"]
