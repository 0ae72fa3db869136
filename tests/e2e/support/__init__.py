"""What the end-to-end tests share. It uses only the standard library. See README.md."""
