"""`python -m qmesh` runs the `qmesh` command."""

from ._binary import main

main()
