"""Tools that generate the reference pages (`make reference`) and build the site (`make docs`)."""
