"""The description of a step that is launched, and the variables and file names that follow from it.

Start with `spec`. `multi_prog` also runs in a stepd.
"""
