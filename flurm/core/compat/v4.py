"""Rules of machine version 4 that version 5 changed. Earlier versions use them too."""
