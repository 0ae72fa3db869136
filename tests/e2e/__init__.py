"""End-to-end tests of the built programs. See support/README.md."""
