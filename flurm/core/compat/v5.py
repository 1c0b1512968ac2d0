"""Rules of machine version 5 that version 6 changed. Earlier versions use them too."""
